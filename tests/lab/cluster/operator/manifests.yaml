# What the operator's users apply. Its program, Python and the libraries come from the machine that the lab is on.
apiVersion: v1
kind: Namespace
metadata: {name: sites}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sites.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Site, plural: sites, singular: site, shortNames: [st]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Replicas, type: integer, jsonPath: .spec.replicas}
        - {name: Ready, type: integer, jsonPath: .status.ready}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties:
                replicas: {type: integer, default: 1, minimum: 0}
                owner: {type: string}
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: site-operator, namespace: sites}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: site-operator}
rules:
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [list, watch]}
  - {apiGroups: [""], resources: [namespaces], verbs: [list, watch]}
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingwebhookconfigurations, mutatingwebhookconfigurations]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: site-operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: site-operator}
subjects: [{kind: ServiceAccount, name: site-operator, namespace: sites}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: site-operator, namespace: sites}
rules:
  - {apiGroups: [example.com], resources: [sites, sites/status], verbs: [list, watch, patch]}
  - {apiGroups: [apps], resources: [deployments], verbs: [list, watch, create]}
  - {apiGroups: [apps], resources: [deployments/scale], verbs: [patch]}
  - {apiGroups: [""], resources: [configmaps, events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: site-operator, namespace: sites}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: site-operator}
subjects: [{kind: ServiceAccount, name: site-operator, namespace: sites}]
---
apiVersion: v1
kind: Service
metadata: {name: site-operator, namespace: sites}
spec:
  selector: {app: site-operator}
  ports: [{port: 443, targetPort: 9443}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site-operator, namespace: sites}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: site-operator}}
  template:
    metadata: {labels: {app: site-operator}}
    spec:
      serviceAccountName: site-operator
      containers:
        - name: operator
          image: kybern/busybox:1
          command: [/python/bin/INTERPRETER, -m, kopf, run, --namespace=sites, --liveness=http://0.0.0.0:8080/healthz, /program/sites.py]
          env:
            - {name: PYTHONPATH, value: /libraries}
            - {name: LD_LIBRARY_PATH, value: /python/lib}
            - {name: PYTHONDONTWRITEBYTECODE, value: "1"}
          livenessProbe: {httpGet: {port: 8080, path: /healthz}, initialDelaySeconds: 30}
          readinessProbe: {tcpSocket: {port: 9443}, periodSeconds: 1}
          volumeMounts:
            - {name: program, mountPath: /program}
            - {name: certificate, mountPath: /certificate}
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: lib64, mountPath: /lib64, readOnly: true}
            - {name: python, mountPath: /python, readOnly: true}
            - {name: libraries, mountPath: /libraries, readOnly: true}
      volumes:
        - {name: program, configMap: {name: site-operator}}
        - {name: certificate, secret: {secretName: site-operator}}
        - {name: usr, hostPath: {path: /usr}}
        - {name: lib, hostPath: {path: /usr/lib}}
        - {name: lib64, hostPath: {path: /usr/lib64}}
        - {name: python, hostPath: {path: PREFIX}}
        - {name: libraries, hostPath: {path: LIBRARIES}}
