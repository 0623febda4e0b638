# etcd with the names, addresses, paths and user that it has in Bitnami's chart, release `store`.
apiVersion: v1
kind: Service
metadata: {name: store-etcd-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: $selector
---
apiVersion: v1
kind: Service
metadata: {name: store-etcd}
spec:
  selector: $selector
  ports: [{name: client, port: 2379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store-etcd}
spec:
  serviceName: store-etcd-headless
  replicas: $replicas
  podManagementPolicy: Parallel
  selector:
    matchLabels: $selector
  template:
    metadata:
      labels: $selector
    spec:
      securityContext:
        {runAsNonRoot: true, runAsUser: 1001, fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: etcd
          image: docker.io/local/etcd:3.5.30-0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # Up to chart 10, the image exits if a serving cluster does not know the stored member.
          command:
            - sh
            - -ec
            - |
              if read -r id <"$$ETCD_DATA_DIR/member_id" && etcdctl member list; then
                etcdctl member update "$$id" --peer-urls="$$ETCD_INITIAL_ADVERTISE_PEER_URLS"
              fi
              exec etcd
          resources: {requests: {cpu: 20m, memory: 64Mi}, limits: {memory: 384Mi}}
          envFrom: [{configMapRef: {name: etcd-settings, optional: true}}]
          ports: [{name: client, containerPort: 2379}]
          env:
            - name: ETCD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: ETCD_DATA_DIR, value: /bitnami/etcd/data}
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "$scheme://0.0.0.0:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "$scheme://0.0.0.0:2380"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "$scheme://$$(ETCD_NAME).$domain:2379"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "$scheme://$$(ETCD_NAME).$domain:2380"}
            - {name: ETCD_INITIAL_CLUSTER, value: "$members"}
            - {name: ETCD_CLUSTER_DOMAIN, value: $domain}
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:9090"}
            - {name: ETCDCTL_ENDPOINTS, value: "$scheme://store-etcd:2379"}
          readinessProbe:
            httpGet: {port: 9090, path: /health}
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}, {name: tls, mountPath: /tls}]
      volumes: [{name: tls, secret: {secretName: etcd-tls, optional: true}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
