# Founds the cluster on the first pod's volume. Run it once, before kubernetes.yaml.

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-counters-0  # the StatefulSet adopts it by this name
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: counters-found
spec:
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001}
      containers:
        - name: found
          image: counters
          command: [python, manage.py, found, counters-0, /data/node]
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-counters-0}
