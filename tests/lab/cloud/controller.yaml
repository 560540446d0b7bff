# The cloud-controller-manager of main.go, as clouds ship theirs: one replica, which tolerates the taint of waiting nodes.
apiVersion: v1
kind: ServiceAccount
metadata: {name: cloud-controller-manager, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cloud-controller-manager}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: ["*"]}
  - {apiGroups: [""], resources: [services], verbs: [list, watch]}
  - {apiGroups: [""], resources: [nodes/status, services/status], verbs: [patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cloud-controller-manager}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cloud-controller-manager}
subjects: [{kind: ServiceAccount, name: cloud-controller-manager, namespace: kube-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cloud-controller-manager, namespace: kube-system}
spec:
  selector: {matchLabels: {app: cloud-controller-manager}}
  template:
    metadata: {labels: {app: cloud-controller-manager}}
    spec:
      serviceAccountName: cloud-controller-manager
      dnsPolicy: Default
      tolerations: [{key: node.cloudprovider.kubernetes.io/uninitialized, value: "true", effect: NoSchedule}]
      containers:
        - name: cloud-controller-manager
          image: kybern/busybox:1
          command:
            - /program/cloud-controller-manager
            - --cloud-provider=aws
            - --cloud-config=/config/aws.conf
            - --configure-cloud-routes=false
            - --leader-elect=false
            - --secure-port=0
          # With keys in its environment, the provider asks no metadata address for any. moto takes whichever it gets.
          env:
            - {name: AWS_ACCESS_KEY_ID, value: test}
            - {name: AWS_SECRET_ACCESS_KEY, value: test}
            - {name: AWS_EC2_METADATA_DISABLED, value: "true"}
          volumeMounts:
            - {name: program, mountPath: /program, readOnly: true}
            - {name: config, mountPath: /config}
      volumes:
        - {name: program, hostPath: {path: PROGRAM_FOLDER}}
        - {name: config, configMap: {name: aws}}
