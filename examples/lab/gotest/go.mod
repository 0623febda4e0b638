module failover

go 1.19
