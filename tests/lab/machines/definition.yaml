# The definition of the custom resource in installed.yaml.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: guests.example.org}
spec:
  group: example.org
  scope: Namespaced
  names: {kind: Guest, plural: guests}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
