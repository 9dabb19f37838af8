"""Commands that manage certificates, tokens and contexts."""
