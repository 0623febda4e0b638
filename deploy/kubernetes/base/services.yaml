# For clients: whichever members are ready.
apiVersion: v1
kind: Service
metadata:
  name: raft-node
  labels: {app.kubernetes.io/name: raft-node}
spec:
  selector: {app.kubernetes.io/name: raft-node}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# For the members: each by its own name, ready or not, since they become ready through each other.
apiVersion: v1
kind: Service
metadata:
  name: raft-node-members
  labels: {app.kubernetes.io/name: raft-node}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: raft-node}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 5001, targetPort: peer}
---
# For the preStop hook: the addresses of the pods that are ready and not deleted.
apiVersion: v1
kind: Service
metadata:
  name: raft-node-ready
  labels: {app.kubernetes.io/name: raft-node}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: raft-node}
  ports:
    - {name: client, port: 2379, targetPort: client}
