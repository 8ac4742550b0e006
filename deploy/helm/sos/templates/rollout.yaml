{{- if eq (include "sos.updateStrategy" .) "Checked" }}
{{- $fullname := include "sos.fullname" . }}
{{- $sets := list }}
{{- $pods := list }}
{{- range $set, $count := dict $fullname .Values.replicas (print $fullname "-storage") .Values.storageNodes.replicas }}
{{- range until (int $count) }}
{{- $sets = append $sets $set | uniq }}
{{- $pods = append $pods (printf "%s-%d" $set .) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "sos.metadata" (list . "-rollout") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "sos.metadata" (list . "-rollout") | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "sos.metadata" (list . "-rollout") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $fullname }}-rollout}
subjects:
  - {kind: ServiceAccount, name: {{ $fullname }}-rollout, namespace: {{ quote .Release.Namespace }}}
---
# This is no hook, because a resync can take longer than Helm waits for one.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "sos.metadata" (list . (print "-rollout-" (include "sos.revision" .))) | nindent 2 }}
spec:
  template:
    {{- include "sos.jobPod" . | nindent 4 }}
      serviceAccountName: {{ $fullname }}-rollout
      containers:
        - name: rollout
          {{- include "sos.container" . | nindent 10 }}
          args:
            - helm
            - rollout
            - --api=https://$(KUBERNETES_SERVICE_HOST):$(KUBERNETES_SERVICE_PORT)
            - --service-account=/var/run/secrets/kubernetes.io/serviceaccount
            - --revision={{ include "sos.revision" . }}
            {{- range $sets }}
            - --stateful-set={{ . }}
            {{- end }}
            {{- include "sos.adminArguments" . | indent 12 }}
          env:
            {{- include "sos.rootVariables" . | nindent 12 }}
          resources: {{ toJson .Values.jobs.resources }}
{{- end }}
