# Three EmbeddedNodes with their volumes and Services:
#   kubectl create secret generic orbit --from-literal=secrets="$(openssl rand -hex 32)"
#   kubectl apply -f docs/deploy/kubernetes.yaml

apiVersion: v1
kind: ConfigMap
metadata:
  name: orbit
data:
  peers: '{"orbit-0": "orbit-0.orbit-nodes:50051", "orbit-1": "orbit-1.orbit-nodes:50051", "orbit-2": "orbit-2.orbit-nodes:50051"}'
---
# Stable DNS names for the peers.
apiVersion: v1
kind: Service
metadata:
  name: orbit-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # peers must connect before they are ready
  selector:
    app.kubernetes.io/name: orbit
  ports:
    - name: grpc
      port: 50051
      targetPort: grpc
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: orbit
spec:
  selector:
    app.kubernetes.io/name: orbit
  ports:
    - name: grpc
      port: 50051
      targetPort: grpc
---
# Keep a majority during voluntary disruptions. A pod that is catching up with Raft counts as unavailable.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orbit
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: orbit
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orbit
spec:
  serviceName: orbit-nodes
  replicas: 3
  podManagementPolicy: Parallel  # the first is not ready alone; restarts go one by one all the same
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: orbit
  template:
    metadata:
      labels:
        app.kubernetes.io/name: orbit
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      terminationGracePeriodSeconds: 90
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: orbit
      containers:
        - name: node
          image: orbit-net
          imagePullPolicy: IfNotPresent
          env:
            - name: PEERS
              valueFrom:
                configMapKeyRef:
                  name: orbit
                  key: peers
            - name: NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: ORBIT_NET_SECURITY_SECRETS
              valueFrom:
                secretKeyRef:
                  name: orbit
                  key: secrets
          ports:
            - name: grpc
              containerPort: 50051
            - name: metrics
              containerPort: 9464
          # Five minutes to read its logs. These probes cannot use TLS: use exec with orbit-net health for that.
          startupProbe:
            grpc:
              port: 50051
              service: ""
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            grpc:
              port: 50051
              service: ""
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            grpc:
              port: 50051
              service: readiness
            periodSeconds: 2
            timeoutSeconds: 2
          resources:  # no CPU limit: throttling would delay Raft heartbeats
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
