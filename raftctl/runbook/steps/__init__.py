"""Steps that several runbooks share."""
