{{- if not .Values.pipelines }}
{{- fail "`pipelines` is empty: add one, for example with --set-file pipelines.orders=orders.yaml" }}
{{- end }}
{{- include "tailpost.warnings" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tailpost.name" . }}
  labels: {{- include "tailpost.labels" . | nindent 4 }}
data:
  {{- range $name, $pipeline := .Values.pipelines }}
  {{- $text := kindIs "string" $pipeline | ternary $pipeline (toYaml $pipeline) }}
  {{- include "tailpost.checkCheckpoint" (dict "root" $ "name" $name "text" $text) }}
  {{ $name }}.yaml: {{ $text | toJson }}
  {{- end }}
