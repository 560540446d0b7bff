# Both pods write down how they end, in /var/log/endings on the host.
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  automountServiceAccountToken: false
  containers:
    - name: main
      image: kybern/busybox:1
      command:
        - sh
        - -c
        - |
          trap 'echo web gets SIGTERM >>/log/endings; sleep 1; echo web exits >>/log/endings; exit' TERM
          echo welcome >/www/index.html
          httpd -f -p 8080 -h /www & wait
      lifecycle:
        preStop:
          exec: {command: [sh, -c, "echo hook begins >>/log/endings; sleep 2; echo hook ends >>/log/endings"]}
      resources: {limits: {memory: 64Mi}}
      volumeMounts: [{name: log, mountPath: /log}]
  volumes: [{name: log, hostPath: {path: /var/log}}]
---
apiVersion: v1
kind: Pod
metadata: {name: critical}
spec:
  automountServiceAccountToken: false
  priorityClassName: system-node-critical
  securityContext: {seccompProfile: {type: Unconfined}}
  # This gives the pod a slice of its own.
  resources: {limits: {memory: 64Mi}}
  containers:
    - name: main
      image: kybern/busybox:1
      securityContext: {allowPrivilegeEscalation: false}
      command: [sh, -c, "trap 'echo critical gets SIGTERM >>/log/endings; exit' TERM; sleep 1d & wait"]
      volumeMounts: [{name: log, mountPath: /log}]
  volumes: [{name: log, hostPath: {path: /var/log}}]
---
# Its child runs out of memory at once.
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: main
      image: kybern/busybox:1
      command: [sh, -c, "dd if=/dev/zero of=/dev/null bs=80M count=1; true"]
      resources: {limits: {memory: 24Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  tls: [{hosts: [web.test], secretName: web}]
  rules:
    - host: web.test
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]
