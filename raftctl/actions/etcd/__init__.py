"""Single changes to an etcd cluster."""
