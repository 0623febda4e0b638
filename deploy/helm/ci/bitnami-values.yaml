raftNodeImage: raft-node:etcd
replicaCount: 3
auth: {rbac: {existingSecret: store-root}}
