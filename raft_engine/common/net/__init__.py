"""Host names, addresses, URLs and sockets."""
