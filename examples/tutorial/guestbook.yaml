# The application of docs/tutorial.md. Change the password, and the host in the last object.
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: change-me}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata:
      labels: {app: db}
      annotations:
        # For a backup, the database writes its pages out and is then paused, so that its files are consistent.
        backup.kybern.io/pre-hook: psql --username=postgres --command=CHECKPOINT
        backup.kybern.io/pause: "true"
    spec:
      containers:
        - name: postgres
          image: postgres:17
          env:
            - {name: POSTGRES_PASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
            - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
          volumeMounts: [{name: data, mountPath: /var/lib/postgresql/data}]
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: guestbook}
spec:
  replicas: 2
  selector: {matchLabels: {app: guestbook}}
  template:
    metadata:
      labels: {app: guestbook}
    spec:
      containers:
        - name: web
          image: guestbook:1
          env:
            - {name: PGHOST, value: db}
            - {name: PGUSER, value: postgres}
            - {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
          readinessProbe: {httpGet: {path: /healthz, port: 8080}, periodSeconds: 2, timeoutSeconds: 5}
          # An old pod goes on serving until every node has stopped sending requests to it.
          lifecycle: {preStop: {sleep: {seconds: 10}}}
---
apiVersion: v1
kind: Service
metadata: {name: guestbook}
spec:
  selector: {app: guestbook}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: guestbook}
spec:
  rules:
    - host: guestbook.example.org
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: guestbook, port: {number: 80}}}}
