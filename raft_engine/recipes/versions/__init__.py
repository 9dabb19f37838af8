"""Lets members with different versions of a replicated class work together, during a deploy or a rollback."""
