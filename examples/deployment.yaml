# Two replicas of an application: one works, and the other waits for its lock. They run in the Kubernetes namespace
# `shop`, and lessor runs in `default`. For order_worker.py and the Secret, see docs/integrations/kubernetes-jobs.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: order-worker
  namespace: shop
spec:
  replicas: 2
  selector:
    matchLabels: {app: order-worker}
  template:
    metadata:
      labels: {app: order-worker}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 10001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: order-worker
          image: registry.example.com/shop:1.0
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [python, order_worker.py] # not through a shell, which would not pass SIGTERM on
          # Do not make readiness depend on holding the lock: an update would wait forever for a new pod to be ready.
          env:
            # Each host is POD.SERVICE.NAMESPACE. For a single server, use lessor://lessor.default/shop.
            - name: LESSOR_ENDPOINTS
              value: lessor://lessor-0.lessor.default,lessor-1.lessor.default,lessor-2.lessor.default/shop
            - name: LESSOR_SECRET
              valueFrom:
                secretKeyRef: {name: lessor-secret, key: secret}
