//! Members started with the flags, variables and config file of etcd.
