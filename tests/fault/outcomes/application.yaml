# What must work. `web` is a site with a published port, `asker` asks for it by name from each node, and `db` writes to a claim.
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: scripts}
    data:
      ask: |
        #!/bin/sh
        for n in 1 2 3 4 5 6; do
          page=$(timeout 2 wget -q -O - http://web:8000/ 2>&1) || { printf 'HTTP/1.0 502 No\n\n%s' "$page"; exit; }
        done
        printf 'HTTP/1.0 200 OK\n\n%s' "$page"
      write: |
        #!/bin/sh
        printf 'HTTP/1.0 200 OK\n\n'; echo hello 2>&1 >/data/row && cat /data/row
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 2
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          terminationGracePeriodSeconds: 1
          containers:
            - &server
              name: main
              image: kybern/hello:1
              readinessProbe: {httpGet: {port: 8080}, periodSeconds: 3, timeoutSeconds: 3}
  - apiVersion: v1
    kind: Service
    metadata: {name: web}
    spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 8000, targetPort: 8080, nodePort: 30080}]}
  - apiVersion: networking.k8s.io/v1
    kind: Ingress
    metadata: {name: web}
    spec:
      rules:
        - host: web.test
          http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 8000}}}}]}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: asker}
    spec:
      selector: {matchLabels: {app: asker}}
      template:
        metadata: {labels: {app: asker}}
        spec:
          terminationGracePeriodSeconds: 1
          containers:
            - <<: *server
              ports: [{containerPort: 8080, hostPort: 8081}]
              volumeMounts: [&mount {name: scripts, mountPath: /www/cgi-bin}]
          volumes: [&scripts {name: scripts, configMap: {name: scripts, defaultMode: 0755}}]
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec:
          terminationGracePeriodSeconds: 1
          nodeSelector: {kubernetes.io/hostname: n1}
          containers:
            - <<: *server
              volumeMounts: [*mount, {name: data, mountPath: /data}]
          volumes: [*scripts]
      volumeClaimTemplates:
        - metadata: {name: data}
          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
  - apiVersion: v1
    kind: Service
    metadata: {name: db}
    spec: {type: NodePort, selector: {app: db}, ports: [{port: 8080, nodePort: 30081}]}
  - apiVersion: batch/v1
    kind: CronJob
    metadata: {name: tick}
    spec:
      schedule: "* * * * *"
      concurrencyPolicy: Forbid
      successfulJobsHistoryLimit: 1
      jobTemplate:
        spec:
          template:
            spec:
              restartPolicy: Never
              containers: [{name: main, image: kybern/busybox:1, command: ["true"]}]
