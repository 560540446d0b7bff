# One load balancer of the cloud in front of the built-in Ingress proxy (docs/cloud.md).
apiVersion: v1
kind: Service
metadata:
  name: kybern-ingress
  namespace: kube-system
  # Each cloud reads its own annotations. These turn on the PROXY protocol, which passes the visitor's address on.
  annotations:
    load-balancer.hetzner.cloud/location: fsn1
    load-balancer.hetzner.cloud/use-private-ip: "true"
    load-balancer.hetzner.cloud/uses-proxyprotocol: "true"
    service.beta.kubernetes.io/do-loadbalancer-type: REGIONAL
    service.beta.kubernetes.io/do-loadbalancer-enable-proxy-protocol: "true"
    service.beta.kubernetes.io/aws-load-balancer-proxy-protocol: "*"
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  ports:
    - {name: http, port: 80}
    - {name: https, port: 443}
