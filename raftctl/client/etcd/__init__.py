"""`ClusterClient` for etcd 3.4 and later, over gRPC."""
