{{- /* Refuses the mistakes that the schema cannot express. This file renders nothing. */}}
{{- $nodes := int (include "sos.nodeCount" .) }}
{{- $voters := int .Values.replicas }}
{{- with .Values }}
{{- if regexMatch "^v?0[.][6-9][.]0($|[^0-9])" (toString .image.tag) }}
{{- fail (printf "image.tag %s is older than this chart, whose jobs need an image of %s: change the tag, or use `helm rollback`" .image.tag $.Chart.AppVersion) }}
{{- end }}
{{- if and .mode (ne .mode (ternary "standalone" "distributed" (eq $nodes 1))) }}
{{- fail "mode contradicts replicas: standalone needs 1, and distributed needs 3, 5 or 7" }}
{{- end }}
{{- if gt $nodes 64 }}
{{- fail "a cluster has at most 64 nodes: lower storageNodes.replicas" }}
{{- end }}
{{- if gt (int .blobReplicas) $nodes }}
{{- fail "blobReplicas is greater than the number of nodes" }}
{{- end }}
{{- if and (eq (include "sos.updateStrategy" $) "Checked") (or (eq $voters 1) (eq (int .blobReplicas) 1)) }}
{{- fail "with one voter or one blob replica, every upgrade causes downtime: accept that with updateStrategy=RollingUpdate" }}
{{- end }}
{{- if and .existingSecret (or .rootUser .rootPassword) }}
{{- fail "give either existingSecret, or rootUser and rootPassword" }}
{{- end }}
{{- if not (regexMatch "^([ -~]{8,})?$" .rootPassword) }}
{{- fail "rootPassword needs at least 8 printable ASCII characters" }}
{{- end }}
{{- if and .tls.enabled (not .tls.certSecret) }}
{{- fail "tls.enabled needs tls.certSecret" }}
{{- end }}
{{- if and .consoleIngress.enabled (not .trustedProxies) }}
{{- fail "consoleIngress needs trustedProxies, the addresses of the ingress controller" }}
{{- end }}
{{- if and (or (.website).domain ((.website).ingress).enabled) (not .website.enabled) }}
{{- fail "website.domain and website.ingress need website.enabled" }}
{{- end }}
{{- range .consoleIngress.hosts }}
{{- if and ($.Values.website).domain (hasSuffix (print "." $.Values.website.domain) .) }}
{{- fail "the console refuses hosts below website.domain: change consoleIngress.hosts" }}
{{- end }}
{{- end }}
{{- range $name, $_ := .environment }}
{{- if hasPrefix "MINIO_" $name }}
{{- fail (printf "environment.%s would be ignored: use the SOS_* setting" $name) }}
{{- end }}
{{- if regexMatch "^SOS_(DATA|NAME|SEEDS|JOIN|ROLE|(BLOB_)?LISTEN|S3|S3_COMPAT|WEBSITE(_DOMAIN)?|REGION|TRUSTED_PROXIES|ADMIN|ADMIN_(AUTH|TOKEN)|(S3|ADMIN)_TLS_.*|ROOT_.*|CLUSTER_KEY)$" $name }}
{{- fail (printf "environment.%s is set by the chart: use the chart's values" $name) }}
{{- end }}
{{- end }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "sos.fullname" .) }}
{{- $installed := dig "annotations" "sos/replicas" $voters .metadata | int }}
{{- if ne $installed $voters }}
{{- fail (printf "replicas must stay %d, because it does not change the membership: add storageNodes instead" $installed) }}
{{- end }}
{{- end }}
{{- $count := int .Values.storageNodes.replicas }}
{{- $fullname := include "sos.fullname" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (print $fullname "-storage") }}
{{- /* This record of rollback.yaml outlives a deleted StatefulSet. */}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-node-%d-holds-data" $fullname $count) }}
{{- if or (gt (dig "spec" "replicas" 0 $live | int) $count) (and .Release.IsUpgrade $record (not $live)) }}
{{- if not .Values.storageNodes.allowScaleDown }}
{{- fail "the surplus storage nodes hold data: run `sos member remove` for each, and then set storageNodes.allowScaleDown" }}
{{- end }}
{{- end }}
