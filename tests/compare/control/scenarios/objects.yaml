---
name: a cycle of owners with a further dependent is deleted in the foreground
steps:
- create: {kind: ConfigMap, metadata: {name: a}}
- create:
    kind: ConfigMap
    metadata:
      name: b
      ownerReferences: [{apiVersion: v1, kind: ConfigMap, name: a, uid: $UID(ConfigMap/a), blockOwnerDeletion: true}]
- create:
    kind: ConfigMap
    metadata:
      name: c
      ownerReferences: &b [{apiVersion: v1, kind: ConfigMap, name: b, uid: $UID(ConfigMap/b), blockOwnerDeletion: true}]
- {patch: ConfigMap/a, with: {metadata: {ownerReferences: *b}}}
- {delete: ConfigMap/a, with: {preconditions: {uid: other}}}
- {delete: ConfigMap/a, with: {propagationPolicy: Foreground}}
---
name: Endpoints may come before their Service, and go with it
steps:
- create: {kind: Endpoints, metadata: {name: web}, subsets: [{notReadyAddresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]}
- create: {kind: Service, metadata: {name: web}, spec: {type: ExternalName, externalName: a.example}}
- {get: Endpoints, table: true, settle: false}
- {delete: Service/web}
---
name: each version of a custom resource has its own selectable fields
steps:
- create:
    kind: CustomResourceDefinition
    metadata: {name: widgets.$NS.example.com}
    spec:
      group: $NS.example.com
      scope: Namespaced
      names: {plural: widgets, kind: Widget}
      versions:
      - name: v1
        served: true
        storage: true
        deprecated: true
        selectableFields: [{jsonPath: .spec.color}]
        subresources: {scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size}}
        schema:
          openAPIV3Schema:
            type: object
            properties: &properties {spec: {type: object, properties: {color: {type: string}, size: {type: integer}}}}
      - name: v2
        served: true
        storage: false
        selectableFields: [{jsonPath: .spec.size}]
        schema: {openAPIV3Schema: {type: object, description: another schema, properties: *properties}}
- create: {kind: Widget, metadata: {name: a, finalizers: [example.com/hold]}, spec: {color: red, size: 1}}
- create: {kind: Widget, metadata: {name: b}, spec: {size: -1}}
- {patch: Widget/a/scale, with: {spec: {replicas: -1}}, settle: false}
- {get: Widget, query: fieldSelector=spec.color%3Dred, settle: false}
- {get: Widget, query: fieldSelector=spec.size%3D1, settle: false}
- {get: Widget, query: fieldSelector=spec.color%3Dred, version: $NS.example.com/v2, settle: false}
- {get: Widget, query: fieldSelector=spec.size%3D1, version: $NS.example.com/v2, settle: false}
- {get: Widget, query: fieldSelector=spec.size%3D2, version: $NS.example.com/v2, settle: false}
- {delete: CustomResourceDefinition/widgets.$NS.example.com}
- create: {kind: Widget, metadata: {name: late}}
---
name: an attributes class stays while a claim or volume names it
steps:
- create: {kind: VolumeAttributesClass, metadata: {name: $NS-a}, driverName: example.com, parameters: {iops: "1"}}
- create: {kind: VolumeAttributesClass, metadata: {name: $NS-b}, driverName: example.com, parameters: {iops: "2"}}
- create: {kind: VolumeAttributesClass, metadata: {name: $NS-c}, driverName: example.com, parameters: {iops: "3"}}
- create:
    kind: PersistentVolume
    metadata: {name: $NS}
    spec:
      capacity: {storage: 1Gi}
      accessModes: [ReadWriteOnce]
      storageClassName: $NS
      volumeAttributesClassName: $NS-a
      csi: {driver: example.com, volumeHandle: $NS}
- create:
    kind: PersistentVolumeClaim
    metadata: {name: a}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: 1Gi}}
      storageClassName: $NS-other
      volumeAttributesClassName: $NS-b
- delete: VolumeAttributesClass/$NS-a
- delete: VolumeAttributesClass/$NS-b
- delete: VolumeAttributesClass/$NS-c
- wait: 3
- get: VolumeAttributesClass/$NS-a
- get: VolumeAttributesClass/$NS-b
- get: VolumeAttributesClass/$NS-c
- delete: PersistentVolume/$NS
- delete: PersistentVolumeClaim/a
- wait: 3
- get: VolumeAttributesClass/$NS-a
- get: VolumeAttributesClass/$NS-b
---
name: a read sets only the defaults of the stored version
steps:
- create:
    kind: CustomResourceDefinition
    metadata: {name: widgets.$NS.example.com}
    spec:
      group: $NS.example.com
      scope: Namespaced
      names: {plural: widgets, kind: Widget}
      versions:
      - name: v1
        served: true
        storage: true
        subresources: {status: {}}
        schema:
          openAPIV3Schema:
            type: object
            properties:
              spec: {type: object, properties: {size: {type: integer}, color: {type: string, default: red}}}
              status: &status {type: object, properties: {size: {type: integer}}}
      - name: v2
        served: true
        storage: false
        subresources: {status: {}}
        schema:
          openAPIV3Schema:
            type: object
            properties:
              spec:
                type: object
                properties: {size: {type: integer, default: 2}, color: {type: string}}
                x-kubernetes-validations: [{rule: self == oldSelf}]
              status: *status
- create: {kind: Widget, metadata: {name: a}, spec: {}}
- {get: Widget/a, version: $NS.example.com/v2}
- create: {apiVersion: $NS.example.com/v2, kind: Widget, metadata: {name: b}, spec: {}}
- get: Widget/b
- {patch: Widget/a/status, version: $NS.example.com/v2, with: {status: {size: 1}}, answer: false}
