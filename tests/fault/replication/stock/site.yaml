# PostgreSQL with its default settings on a replicated volume, and a site on every machine that commits rows to it.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata:
      labels: {app: db}
    spec:
      containers:
        - name: postgres
          image: postgres:17
          env:
            - {name: POSTGRES_PASSWORD, value: secret}
            - {name: PGDATA, value: /data/pgdata}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          command: [sh, -c, 'echo $NODE >/tmp/node; exec /entrypoint postgres']
          volumeMounts: [{name: data, mountPath: /data}]
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 2}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: replicated, accessModes: [ReadWriteOnce], resources: {requests: {storage: 256Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: site}
data:
  # This serves one connection with one psql, because a new process for each request would be most of the machines' work.
  # POST /N commits the row N, and answers with the server's node and start. GET / lists the rows.
  serve: |
    answer() {
      echo "SELECT E'HTTP/1.1 200 OK\r\nContent-Length: ' || length(body) + 1 || E'\r\n\r\n' || body FROM ($1) AS b(body);"
    }
    while read -r method path version; do
      while read -r header && [ ${#header} -gt 1 ]; do :; done
      if [ $method = POST ]; then
        echo "INSERT INTO commits VALUES (${path#/});"
        answer "SELECT pg_read_file('/tmp/node') || pg_postmaster_start_time()"
      else
        answer "SELECT coalesce(string_agg(id::text, ' '), '') FROM commits"
      fi
    done | {
      psql --quiet --tuples-only --no-align --set ON_ERROR_STOP=1 'host=db user=postgres connect_timeout=2 tcp_user_timeout=5000'
      printf 'HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 0\r\n\r\n'
    }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: site}
spec:
  selector: {matchLabels: {app: site}}
  template:
    metadata:
      labels: {app: site}
    spec:
      volumes: [{name: site, configMap: {name: site}}]
      containers:
        - name: site
          image: postgres:17
          env: [{name: PGPASSWORD, value: secret}]
          command: [sh, -c, "trap exit TERM; busybox nc -ll -p 8080 -e sh /site/serve & wait"]
          volumeMounts: [{name: site, mountPath: /site}]
---
apiVersion: v1
kind: Service
metadata: {name: site}
spec:
  selector: {app: site}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec:
  rules:
    - host: site.test
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: site, port: {number: 80}}}}
