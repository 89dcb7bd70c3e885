# A single server. Clients in the same namespace connect to lessor://lessor. See docs/operations/kubernetes.md.
#
# Two copies would grant the same locks, so this is a StatefulSet rather than a Deployment: Kubernetes starts a new
# lessor-0 only once it knows that the old one has stopped, in an update as well as on an unreachable machine.
#
# The names and the immutable fields match lessor.yaml, so that applying that file grows the server into a cluster.
apiVersion: v1
kind: Service
metadata:
  name: lessor
  labels: {app: lessor}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # so that clients learn why a server that waits for `lessor init` grants nothing
  selector: {app: lessor, statefulset.kubernetes.io/pod-name: lessor-0}
  ports:
    - {name: clients, port: 7411}
    - {name: feed, port: 7415}
    - {name: monitoring, port: 7416}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lessor
spec:
  serviceName: lessor
  replicas: 1
  podManagementPolicy: Parallel # lets an update replace a pod that is not ready
  selector:
    matchLabels: {app: lessor}
  template:
    metadata:
      labels: {app: lessor}
    spec:
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: lessor
          image: registry.example.com/lessor:0.16.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: # `kubectl scale` or an autoscaler can add pods, but they refuse to start
            - sh
            - -c
            - |
              [ "$HOSTNAME" != lessor-0 ] || exec env --block-signal=TERM lessor serve
              echo 'a second server would grant the same locks; run: kubectl scale statefulset/lessor --replicas 1' >&2
              exit 2
          env:
            - name: LESSOR_SECRET
              valueFrom:
                secretKeyRef: {name: lessor-secret, key: secret}
            - {name: LESSOR_JOIN, value: "yes"} # on an empty volume, wait for `lessor init`
            - {name: LESSOR_DATA, value: /data}
            - {name: LESSOR_BIND, value: "*"}
            - {name: LESSOR_HTTP_PORT, value: "7416"}
            - {name: LESSOR_HTTP_HOST, value: "*"}
          startupProbe: # a node verifies all its data at startup, which can take minutes on a slow disk
            httpGet: {path: /livez, port: 7416}
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: 7416}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /livez, port: 7416}
            periodSeconds: 10
            failureThreshold: 3
          resources:
            requests: {cpu: 250m, memory: 768Mi} # for 100,000 leases: see "Three servers" in docs/operations/cluster.md
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
