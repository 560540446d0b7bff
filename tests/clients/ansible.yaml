# Every module and plugin of kubernetes.core that talks to a cluster. It drains a node, so use a lab of your own.
- hosts: localhost
  gather_facts: false
  collections: [kubernetes.core]
  vars:
    ns: clients-ansible
    web:
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: web, namespace: "{{ ns }}"}
      spec:
        selector: {matchLabels: {app: web}}
        template:
          metadata: {labels: {app: web}}
          spec: {containers: [{name: web, image: "kybern/hello:1"}]}
  tasks:
  - {k8s_cluster_info: {}, register: it, failed_when: "'apps/v1' not in it.apis"}
  - k8s: {kind: Namespace, name: "{{ ns }}"}
  - k8s: {definition: "{{ web }}", wait: true, wait_sleep: 1}
  - {k8s: {definition: "{{ web }}"}, register: it, failed_when: it is failed or it is changed}
  - k8s: {definition: "{{ web }}", apply: true}
  - k8s: {definition: "{{ web }}", apply: true, server_side_apply: {field_manager: ansible}}
  - k8s: {definition: "{{ web }}", force: true}
  - {k8s: {definition: "{{ web }}", state: absent}, check_mode: true}
  - k8s_service: {name: web, namespace: "{{ ns }}", selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
  - k8s_json_patch:
      api_version: apps/v1
      kind: Deployment
      name: web
      namespace: "{{ ns }}"
      patch: [{op: replace, path: /spec/template/spec/containers/0/image, value: "kybern/hello:2"}]
      wait: true
  - k8s_rollback: {api_version: apps/v1, kind: Deployment, name: web, namespace: "{{ ns }}"}
  - k8s_scale: {api_version: apps/v1, kind: Deployment, name: web, namespace: "{{ ns }}", replicas: 2, wait_timeout: 120}
  - k8s_info: {kind: Pod, namespace: "{{ ns }}", label_selectors: [app=web]}
    register: pods
    until: pods.resources | map(attribute='spec.containers.0.image') | list == ['kybern/hello:1'] * 2
    retries: 20
  - set_fact: {pod: "{{ pods.resources[0].metadata.name }}", node: "{{ pods.resources[0].spec.nodeName }}"}
  - k8s_exec: {namespace: "{{ ns }}", pod: "{{ pod }}", command: "sh -c 'wget -qO- 127.0.0.1:8080; exit 3'"}
    register: it
    failed_when: it.rc != 3 or 'hello 1' not in it.stdout
  - {k8s_log: {namespace: "{{ ns }}", name: "{{ pod }}"}, register: it, failed_when: "'response:200' not in it.log"}
  - {tempfile: {state: directory}, register: scratch}
  - k8s_cp: {namespace: "{{ ns }}", pod: "{{ pod }}", local_path: /bin/bash, remote_path: /tmp/file}
  - k8s_cp: {namespace: "{{ ns }}", pod: "{{ pod }}", local_path: "{{ scratch.path }}/file", remote_path: /tmp/file, state: from_pod}
  - command: cmp /bin/bash {{ scratch.path }}/file
  - file: {path: "{{ scratch.path }}", state: absent}
  - raw: hostname
    vars: {ansible_connection: kubernetes.core.kubectl, ansible_kubectl_pod: "{{ pod }}", ansible_kubectl_namespace: "{{ ns }}"}
    register: it
    failed_when: pod not in it.stdout
  - assert: {that: "query('kubernetes.core.k8s', kind='Service', namespace=ns) | length == 1"}
  - k8s_taint: {name: "{{ node }}", taints: [{key: a, effect: PreferNoSchedule}]}
  - k8s_taint: {name: "{{ node }}", taints: [{key: a, effect: PreferNoSchedule}], state: absent}
  - k8s_drain: {name: "{{ node }}", pod_selectors: [app=web], delete_options: {wait_timeout: 120, wait_sleep: 1}}
  - k8s_drain: {name: "{{ node }}", state: uncordon}
  - helm_template: {chart_ref: "{{ playbook_dir }}/chart"}
  - helm: {name: site, namespace: "{{ ns }}", chart_ref: "{{ playbook_dir }}/chart", wait: true}
  - helm: {name: site, namespace: "{{ ns }}", chart_ref: "{{ playbook_dir }}/chart", values: {version: 2}}
  - {helm_info: {name: site, namespace: "{{ ns }}"}, register: it, failed_when: it.status.revision != '2'}
  - helm: {name: site, namespace: "{{ ns }}", state: absent}
  - k8s: {src: "{{ playbook_dir }}/chart/crds/greetings.yaml", state: absent, wait: true}
  - k8s: {kind: Namespace, name: "{{ ns }}", state: absent, wait: true, wait_sleep: 1}
