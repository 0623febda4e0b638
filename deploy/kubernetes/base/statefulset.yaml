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
  # Named, so that it replaces the strategy of an existing StatefulSet.
  updateStrategy: {type: RollingUpdate}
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
      # The longest time for which a deleted pod stays because the quorum needs it: a week.
      terminationGracePeriodSeconds: 604800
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
          # Kubernetes replaces a pod even while another is down. The number is minReadySeconds.
          lifecycle:
            preStop: {exec: {command: [raft-node, hold, raft-node-ready, "40"]}}
          ports:
            - {name: client, containerPort: 2379}
            - {name: metrics, containerPort: 2381}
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
            # Two pods that lost their volumes must not form a new cluster without the third.
            - name: RAFT_BOOTSTRAP
              value: all
            # They would not wait for a later pod, so such a pod joins only after the value above
            # has become `never`: see "Scaling" in deploy/README.md.
            - name: RAFT_BOOTSTRAP_SHARED
              value: "true"
            # For the probes and the hook. It stays plain when the other ports get TLS.
            - name: RAFT_METRICS_LISTEN
              value: 0.0.0.0:2381
            - name: RAFT_LOG_FORMAT
              value: json
          # Ready: it knows a leader and has caught up. Alive: the event loop turns, and the disk
          # answers. A member that fails a probe is not held by the hook.
          startupProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
            terminationGracePeriodSeconds: 15
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 15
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
