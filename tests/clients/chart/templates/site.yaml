{{- $name := .Release.Name }}
apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ $name }}}
spec:
  selector: {matchLabels: {app: {{ $name }}}}
  template:
    metadata:
      labels: {app: {{ $name }}}
      annotations:
    spec:
      containers:
      - {name: web, image: "kybern/hello:{{ .Values.version }}", env: [], readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}
---
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec: {selector: {app: {{ $name }}}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Secret
metadata: {name: {{ $name }}}
data:
  password: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "password" (randAlpha 12 | b64enc) }}
---
apiVersion: clients.example/v1
kind: Greeting
metadata: {name: {{ $name }}}
spec: {text: version {{ .Values.version }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade,post-delete"}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: "kybern/busybox:1", command: [sh, -c, "echo revision {{ .Release.Revision }}; {{ .Values.migration }}"]}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  annotations: {helm.sh/hook: test}
spec:
  restartPolicy: Never
  containers:
  - {name: main, image: "kybern/busybox:1", command: [wget, -qO-, "http://{{ $name }}"]}
