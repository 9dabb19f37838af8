"""What requests and replies consist of: bodies, headers, errors and credentials."""
