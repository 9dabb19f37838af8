"""Commands that change a running cluster: triggers, members, maintenance and runbooks."""
