# Mounts the volume of a stopped server or node, so that a backup can be copied into it.
# See docs/operations/backup.md#restore.
apiVersion: v1
kind: Pod
metadata:
  name: lessor-restore
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1 # `sleep` has nothing to finish
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: restore
      image: registry.example.com/lessor:0.16.0
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      command: [sleep, "3600"]
      workingDir: /data
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-lessor-0}
