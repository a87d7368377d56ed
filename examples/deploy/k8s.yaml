# Workers that KEDA scales, and one server for the dashboard: see docs/operations/production.md.
# Needs KEDA and a Redis server. If your queue is not "default", replace that name in both places.
# Replace the image, the URL of the store, and KEY and HASH, which this command prints: app serve key keda --role read
# Then: kubectl create namespace dtq && kubectl apply --namespace dtq --filename k8s.yaml
apiVersion: v1
kind: Secret
metadata:
  name: dtq
stringData:
  DTQ_URL: redis://dtq:PASSWORD@redis:6379
  DTQ_KEYS: keda:read:HASH
---
apiVersion: v1
kind: Secret
metadata:
  name: dtq-keda
stringData:
  key: KEY
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: dtq-worker
spec:
  selector:
    matchLabels: { app: dtq-worker }
  template:
    metadata:
      labels: { app: dtq-worker }
    spec:
      # The drain timeout plus 15 s.
      terminationGracePeriodSeconds: 45
      containers:
        - name: worker
          image: registry.example.com/app:1.0.0
          args: ["--listen=0.0.0.0:8420", "--queues=default", "--concurrency=32", "--drain-timeout=30s"]
          envFrom:
            - secretRef: { name: dtq }
          ports:
            - { name: http, containerPort: 8420 }
          livenessProbe:
            httpGet: { path: /livez, port: http }
          readinessProbe:
            httpGet: { path: /readyz, port: http }
          resources:
            requests: { cpu: 500m, memory: 256Mi }
          securityContext: { runAsNonRoot: true, allowPrivilegeEscalation: false }
---
# It replies to KEDA and Prometheus also when no worker runs.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: dtq-serve
spec:
  replicas: 1
  selector:
    matchLabels: { app: dtq-serve }
  template:
    metadata:
      labels: { app: dtq-serve }
    spec:
      containers:
        - name: serve
          image: registry.example.com/app:1.0.0
          args: ["serve", "--listen=0.0.0.0:8420"]
          envFrom:
            - secretRef: { name: dtq }
          ports:
            - { name: http, containerPort: 8420 }
          livenessProbe:
            httpGet: { path: /livez, port: http }
          readinessProbe:
            httpGet: { path: /readyz, port: http }
          resources:
            requests: { cpu: 100m, memory: 64Mi }
          securityContext: { runAsNonRoot: true, allowPrivilegeEscalation: false }
---
apiVersion: v1
kind: Service
metadata:
  name: dtq-serve
spec:
  selector: { app: dtq-serve }
  ports:
    - { name: http, port: 8420, targetPort: http }
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: dtq
spec:
  secretTargetRef:
    - { parameter: token, name: dtq-keda, key: key }
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: dtq-worker
spec:
  scaleTargetRef: { name: dtq-worker }
  # Schedules in the code need a running worker. Without them, this may be 0.
  minReplicaCount: 1
  maxReplicaCount: 20
  triggers:
    - type: metrics-api
      authenticationRef: { name: dtq }
      metadata:
        # KEDA runs in another namespace, so the host includes this one.
        url: http://dtq-serve.dtq.svc:8420/api/v1/queues/default/scale
        authMode: bearer
        valueLocation: desired_slots
        # The concurrency of one worker.
        targetValue: "32"
