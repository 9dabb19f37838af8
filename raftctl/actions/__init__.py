"""Changes to a cluster: each is planned, confirmed, sent and observed, or only explained.

The shared steps, the triggers and the changes of members are at the top. Each other subject has a package.
"""
