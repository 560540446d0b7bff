apiVersion: v1
kind: Secret
metadata: {name: shop}
stringData: {password: open sesame}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: shop}
data: {greeting: Grüße}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  type: NodePort
  clusterIP: 10.96.7.7
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080, nodePort: 30777}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec: {containers: [{name: web, image: "kybern/hello:1"}]}
