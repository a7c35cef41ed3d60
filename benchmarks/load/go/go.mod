module production-load

go 1.25.0

require (
	go.etcd.io/etcd/api/v3 v3.5.30
	go.etcd.io/etcd/client/v3 v3.5.30
	go.uber.org/zap v1.17.0
)
