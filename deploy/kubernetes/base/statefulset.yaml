apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft-node
  labels: {app.kubernetes.io/name: raft-node}
spec:
  serviceName: raft-node-members
  replicas: 3
  # Members are numbered from 1.
  ordinals: {start: 1}
  # They wait for each other: started one by one, the first would never be ready.
  podManagementPolicy: Parallel
  # Kubernetes' own update would replace a pod while another is down: run ../update instead. The
  # null removes the default from a StatefulSet that had such updates.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  # A new pod has a new address, and the cluster's DNS gives the old one for up to 30 s. Two pods
  # that are replaced within that time do not find each other, so an update waits after each.
  minReadySeconds: 40
  selector:
    matchLabels: {app.kubernetes.io/name: raft-node}
  template:
    metadata:
      labels: {app.kubernetes.io/name: raft-node}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 15
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: raft-node}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: raft-node
          image: raft-node:latest
          imagePullPolicy: IfNotPresent
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 5001}
          env:
            - name: RAFT_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: RAFT_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RAFT_PEERS
              value: "\
                1=raft-node-1.raft-node-members:5001,\
                2=raft-node-2.raft-node-members:5001,\
                3=raft-node-3.raft-node-members:5001"
            # A pod that RAFT_PEERS does not name, after a scale-up, joins through these. One that
            # lost its disk asks them to take it back.
            - name: RAFT_JOIN
              value: "\
                raft-node-1.raft-node-members:5001,\
                raft-node-2.raft-node-members:5001,\
                raft-node-3.raft-node-members:5001,\
                raft-node-4.raft-node-members:5001,\
                raft-node-5.raft-node-members:5001"
            - name: RAFT_PEER_ADVERTISE
              value: $(RAFT_NODE_NAME).raft-node-members:5001
            - name: RAFT_CLIENT_ADVERTISE
              value: $(RAFT_NODE_NAME).raft-node-members:2379
            - name: RAFT_CLUSTER_TOKEN
              value: kubernetes
            - name: RAFT_LOG_FORMAT
              value: json
          # Started: the data has been read from the disk, for which it has ten minutes. Ready: it
          # knows a leader and has caught up. Alive: the event loop turns, the disk answers.
          startupProbe:
            grpc: {port: 2379}
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            grpc: {port: 2379, service: ready}
            periodSeconds: 2
            failureThreshold: 2
          # By HTTP, which is served also while clients fill the port.
          livenessProbe:
            httpGet: {port: 2379, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The quota follows the memory limit, up to 2 GiB (docs/install.md). No CPU
          # limit: a member that is throttled misses heartbeats.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 8Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
