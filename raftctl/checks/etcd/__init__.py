"""Rules that apply to etcd only."""
