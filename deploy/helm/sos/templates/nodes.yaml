{{- $seeds := list }}
{{- $addresses := list }}
{{- range $index, $host := include "sos.voterHosts" . | splitList " " }}
{{- $seeds = append $seeds (printf "voter-%d=%s:7000" $index $host) }}
{{- $addresses = append $addresses (printf "%s:7000" $host) }}
{{- end }}
{{- $scheme := include "sos.scheme" . | upper }}

{{- range $role, $group := dict "voter" .Values "storage" .Values.storageNodes }}
{{- if $group.replicas }}
{{- $needsHook := and (eq $role "storage") (include "sos.createsStorageInHook" $) }}
{{- range $isHook := ternary (list false) (list true false) (empty $needsHook) }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "sos.metadata" (list . (ternary "" "-storage" (eq $role "voter"))) | nindent 2 }}
  annotations:
    sos/revision: {{ include "sos.revision" . | quote }}
    sos/replicas: {{ quote $group.replicas }}
    {{- if $isHook }}
    helm.sh/hook: pre-upgrade
    meta.helm.sh/release-name: {{ quote .Release.Name }}
    meta.helm.sh/release-namespace: {{ quote .Release.Namespace }}
    {{- end }}
spec:
  serviceName: {{ include "sos.fullname" . }}-nodes
  replicas: {{ ternary 0 $group.replicas $isHook }}
  # The default policy would wait for the first pod to be ready, which needs the other pods.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ include "sos.updateStrategy" . | replace "Checked" "OnDelete" }}
  selector:
    matchLabels:
      {{- include "sos.nodeLabels" . | nindent 6 }}
      sos/role: {{ $role }}
  template:
    metadata:
      labels:
        {{- merge (include "sos.nodeLabels" . | fromYaml) (dict "sos/role" $role) .Values.podLabels | toYaml | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "sos.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      # The preStop hook takes 5 s, and the node then stops within 10 s, or 50 s on a slow disk.
      terminationGracePeriodSeconds: 65
      nodeSelector: {{ $group.nodeSelector | default .Values.nodeSelector | toJson }}
      tolerations: {{ $group.tolerations | default .Values.tolerations | toJson }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        {{- $selector := dict "matchLabels" (include "sos.nodeLabels" . | fromYaml) }}
        {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {{ toJson $term }}}
          {{- end }}
        {{- end }}
      containers:
        - name: sos
          {{- include "sos.container" . | nindent 10 }}
            - {name: data, mountPath: /var/lib/sos}
            {{- if .Values.existingMasterKeySecret }}
            - {name: master-key, mountPath: /etc/sos/master-key, readOnly: true}
            {{- end }}
          # The volume's root is writable by the group. SOS creates this subdirectory with mode 0700.
          args: [serve, --data, /var/lib/sos/data]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_INDEX
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            # A pod's name can be too long for a node.
            - {name: SOS_NAME, value: "{{ $role }}-$(POD_INDEX)"}
            {{- if eq $role "voter" }}
            - {name: SOS_SEEDS, value: {{ join "," $seeds | quote }}}
            - {name: SOS_LISTEN, value: "0.0.0.0:7000"}
            {{- else }}
            - {name: SOS_ROLE, value: storage}
            - {name: SOS_JOIN, value: {{ join "," $addresses | quote }}}
            - {name: SOS_LISTEN, value: "$(POD_NAME).{{ include "sos.domain" . }}:7000"}
            {{- end }}
            - {name: SOS_S3, value: "0.0.0.0:9000"}
            - {name: SOS_S3_COMPAT, value: {{ ternary "minio" "aws" .Values.minioMode }}}
            - {name: SOS_ADMIN, value: "0.0.0.0:9400"}
            - {name: SOS_ADMIN_AUTH, value: all}
            {{- include "sos.rootVariables" . | nindent 12 }}
            {{- include "sos.secretVariable" (list "SOS_CLUSTER_KEY" (include "sos.clusterSecret" .) "clusterKey") | nindent 12 }}
            {{- include "sos.secretVariable" (list "SOS_ADMIN_TOKEN" (include "sos.clusterSecret" .) "adminToken") | nindent 12 }}
            {{- if .Values.masterKeyCommand }}
            - {name: SOS_MASTER_KEY_COMMAND, value: {{ include "sos.text" .Values.masterKeyCommand }}}
            {{- else if .Values.existingMasterKeySecret }}
            - {name: SOS_MASTER_KEY_FILE, value: /etc/sos/master-key/masterKey}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: SOS_S3_TLS_CERT, value: /etc/sos/tls/tls.crt}
            - {name: SOS_S3_TLS_KEY, value: /etc/sos/tls/tls.key}
            - {name: SOS_ADMIN_TLS_CERT, value: /etc/sos/tls/tls.crt}
            - {name: SOS_ADMIN_TLS_KEY, value: /etc/sos/tls/tls.key}
            {{- end }}
            {{- if (.Values.website).enabled }}
            - {name: SOS_WEBSITE, value: "0.0.0.0:8080"}
            {{- end }}
            {{- with (.Values.website).domain }}
            - {name: SOS_WEBSITE_DOMAIN, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.region }}
            - {name: SOS_REGION, value: {{ quote . }}}
            {{- end }}
            {{- with .Values.trustedProxies }}
            - {name: SOS_TRUSTED_PROXIES, value: {{ join "," . | quote }}}
            {{- end }}
            {{- range $name, $value := .Values.environment }}
            - {name: {{ quote $name }}, value: {{ include "sos.text" $value }}}
            {{- end }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: node, containerPort: 7000}
            - {name: blob, containerPort: 7001}
            - {name: admin, containerPort: 9400}
            {{- if (.Values.website).enabled }}
            - {name: website, containerPort: 8080}
            {{- end }}
          # After a crash, a node may check its whole catalog first. Allow 30 minutes.
          startupProbe:
            httpGet: {path: /healthz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          # Liveness must not depend on a quorum, or losing two pods would restart the third.
          livenessProbe:
            httpGet: {path: /healthz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          lifecycle:
            # Keep serving until the Service has stopped routing to this pod.
            preStop:
              exec: {command: [sleep, "5"]}
          resources: {{ $group.resources | default .Values.resources | toJson }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ quote .Values.tls.certSecret }}
            items:
              - {key: {{ quote .Values.tls.publicCrt }}, path: tls.crt}
              - {key: {{ quote .Values.tls.privateKey }}, path: tls.key}
              - {key: {{ quote .Values.tls.caCrt }}, path: ca.crt}
        {{- end }}
        {{- $isKeyFromCommand := .Values.masterKeyCommand }}
        {{- with .Values.existingMasterKeySecret }}
        - name: master-key
          secret:
            secretName: {{ quote . }}
            {{- if not $isKeyFromCommand }}
            items:
              - {key: masterKey, path: masterKey}
            {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $group.persistence.storageClass | default .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $group.persistence.size | default .Values.persistence.size }}}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if ne (include "sos.nodeCount" .) "1" }}
---
# One budget covers both roles, because any two nodes may hold all replicas of a new blob.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "sos.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "sos.nodeLabels" . | nindent 6 }}
{{- end }}
