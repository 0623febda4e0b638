//! Members that start on etcd's data directories.
