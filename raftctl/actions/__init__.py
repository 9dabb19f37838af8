"""Changes to a cluster: each is planned, confirmed, sent and observed, or only explained."""
