# What test_units.py runs to see that the units allow all that the daemons do.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data: {httpd.conf: "/:guest:secret\n", index.html: "welcome\n"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 100Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  tolerations: [{operator: Exists}]
  securityContext: {runAsUser: 1000, fsGroup: 2000}
  containers:
  - name: web
    image: kybern/busybox:1
    command: [sh, -c, "echo started; httpd -p 8081 -h /www -c /config/httpd.conf; exec httpd -f -p 8080 -h /www"]
    readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 30}
    volumeMounts:
    - {name: config, mountPath: /config}
    - {name: config, mountPath: /www/index.html, subPath: index.html}
    - {name: files, mountPath: /data, subPath: sub}
    - {name: memory, mountPath: /memory}
  volumes:
  - {name: config, configMap: {name: web}}
  - {name: files, persistentVolumeClaim: {claimName: files}}
  - {name: memory, emptyDir: {medium: Memory}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: web, port: 8080}, {name: auth, port: 8081}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: guarded
  annotations: {nginx.ingress.kubernetes.io/auth-url: "http://web.default.svc.cluster.local:8081/"}
spec:
  rules:
  - host: guarded.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8080}}}}]}
