"""What a replicated class consists of: its commands, queries and attributes, and how they are found."""
