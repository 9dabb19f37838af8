"""Runbooks and drivers for etcd clusters."""
