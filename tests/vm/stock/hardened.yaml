# PostgreSQL and nginx under Pod Security's `restricted`. The processes of both signal each other.
apiVersion: v1
kind: Namespace
metadata: {name: hardened, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgres, namespace: hardened}
spec:
  selector: {matchLabels: {app: postgres}}
  template:
    metadata:
      labels: {app: postgres}
      annotations:
        backup.kybern.io/pre-hook: psql --command=CHECKPOINT
        backup.kybern.io/pause: "true"
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: postgres
          image: postgres:17
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env: [{name: PGDATA, value: /data/pgdata}]
          # Like the official image, it starts and stops a temporary server to set a new database up.
          command:
            - sh
            - -ec
            - |
              if [ ! -s $PGDATA/PG_VERSION ]; then
                initdb --no-sync --auth=trust
                pg_ctl --wait --options="-c listen_addresses=" start
                psql --command='CREATE TABLE numbers (number int PRIMARY KEY)'
                pg_ctl --wait --mode=fast stop
              fi
              chmod 700 $PGDATA
              exec postgres -c listen_addresses='*'
          # The official image has SIGINT as its stop signal.
          lifecycle: {preStop: {exec: {command: [pg_ctl, --mode=fast, stop]}}}
          readinessProbe: {tcpSocket: {port: 5432}, periodSeconds: 5}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: nginx, namespace: hardened}
data:
  nginx.conf: |
    daemon off;
    pid /tmp/nginx.pid;
    error_log stderr notice;
    events {}
    http {
      access_log off;
      client_body_temp_path /tmp/body;
      proxy_temp_path /tmp/proxy;
      fastcgi_temp_path /tmp/fastcgi;
      uwsgi_temp_path /tmp/uwsgi;
      scgi_temp_path /tmp/scgi;
      server {
        listen 8080;
        return 200 "worker $pid\n";
      }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: nginx, namespace: hardened}
spec:
  selector: {matchLabels: {app: nginx}}
  template:
    metadata:
      labels: {app: nginx}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65534, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: nginx
          image: nginx:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [nginx]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5}
          volumeMounts: [{name: config, mountPath: /etc/nginx}]
      volumes: [{name: config, configMap: {name: nginx}}]
---
apiVersion: v1
kind: Service
metadata: {name: nginx, namespace: hardened}
spec:
  selector: {app: nginx}
  ports: [{port: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: nginx, namespace: hardened}
spec:
  rules:
    - host: nginx.test
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: nginx, port: {number: 8080}}}}]
