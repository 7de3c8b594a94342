{{- /* Kubernetes adds up to 11 characters to a StatefulSet's name in a label, whose limit is 63. */ -}}
{{- define "tailpost.name" -}}
{{- $name := contains "tailpost" .Release.Name | ternary .Release.Name (printf "%s-tailpost" .Release.Name) -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- /* Helm reads each number of a values file as a float, and would print a large one with an exponent. */ -}}
{{- define "tailpost.text" -}}
{{- kindIs "float64" . | ternary (toJson .) (toString .) -}}
{{- end -}}

{{- define "tailpost.addVolume" -}}
Kubernetes cannot add that volume to an existing release, so first run `kubectl --namespace {{ .Release.Namespace }} delete statefulset {{ include "tailpost.name" . }}`
{{- end -}}

{{- define "tailpost.selector" -}}
app.kubernetes.io/name: tailpost
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "tailpost.labels" -}}
{{ include "tailpost.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- /*
Fails for a pipeline whose checkpoint the pods would lose, or could not share. Takes the root, a name and a text.
A file that names no store gets Kafka with a required Kafka sink, unless a volume already has its checkpoint.
*/ -}}
{{- define "tailpost.checkCheckpoint" -}}
{{- $values := .root.Values -}}
{{- $pipeline := fromYaml .text -}}
{{- if hasKey $pipeline "Error" -}}
{{- fail (printf "pipelines.%s is not valid YAML: %s" .name $pipeline.Error) -}}
{{- end -}}
{{- $store := dig "spec" "checkpoint" "type" "" $pipeline -}}
{{- $isShared := not (has $store (list "" "file")) -}}
{{- $isKafkaByDefault := false -}}
{{- range dig "spec" "sinks" list $pipeline -}}
{{- $isShared = or $isShared (eq (dig "config" "exactly_once" false . | toString) "true") -}}
{{- $isRequired := eq (dig "config" "required" true . | toString | lower) "true" -}}
{{- $isKafkaByDefault = or $isKafkaByDefault (and (not $store) $isRequired (eq (toString .type) "kafka")) -}}
{{- end -}}
{{- $move := "first move its position there with `maintenance: true`, or events can be duplicated or lost: see docs/operate/kubernetes.md" -}}
{{- if $isShared -}}
{{- else if not $isKafkaByDefault -}}
{{- if or $values.standby $values.group.name (not $values.persistence.enabled) -}}
{{- $volume := empty $values.persistence.enabled | ternary (printf ". Or set `persistence.enabled: true`. %s" (include "tailpost.addVolume" .root)) "" -}}
{{- fail (printf "pipelines.%s keeps its checkpoint in a file, which needs `persistence.enabled: true`, `standby: false` and no group: set spec.checkpoint to Kafka or to a shared store. If the pipeline has run before, %s%s" .name $move $volume) -}}
{{- end -}}
{{- else if $values.persistence.enabled -}}
{{- if or $values.standby $values.group.name -}}
{{- fail (printf "pipelines.%s may have its checkpoint on the first pod's volume, which the other pods cannot read. In a new release, set `persistence.enabled: false`. Otherwise set `checkpoint: {type: kafka}` in the pipeline file. If the checkpoint is a file, %s" .name $move) -}}
{{- end -}}
{{- else -}}
{{- /* A claim outlasts its StatefulSet and its release. `helm template` finds no claim, but Kubernetes refuses to drop one from a StatefulSet. */ -}}
{{- $claim := printf "state-%s-0" (include "tailpost.name" .root) -}}
{{- if lookup "v1" "PersistentVolumeClaim" .root.Release.Namespace $claim -}}
{{- fail (printf "pipelines.%s may have its checkpoint on the volume `%s`, which the pods would not mount: set `persistence.enabled: true`. Or set `checkpoint: {type: kafka}` in the pipeline file. If the checkpoint is a file, %s" .name $claim $move) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* One line for each pipeline whose dead letters would end with the pod, or be spread over several pods. */ -}}
{{- define "tailpost.warnings" -}}
{{- range $name, $pipeline := .Values.pipelines -}}
{{- $spec := (kindIs "string" $pipeline | ternary $pipeline (toYaml $pipeline) | fromYaml).spec | default dict -}}
{{- $isLocal := eq (dig "type" "" ($spec.dead_letter | default dict)) "sqlite" -}}
{{- if and $isLocal (not $.Values.persistence.enabled) }}
# WARNING: pipelines.{{ $name }} keeps its dead letters in SQLite, so those events are lost when the pod ends. Remedy: replay them. Then set spec.dead_letter to Kafka or to a shared store, or set `persistence.enabled: true`. {{ include "tailpost.addVolume" $ }}.
{{- else if and $isLocal (or $.Values.standby $.Values.group.name) }}
# WARNING: pipelines.{{ $name }} keeps its dead letters in SQLite, so `dlq` and `remove` see only those of one pod. Remedy: replay them in each pod, and then set spec.dead_letter to Kafka or to a shared store.
{{- end -}}
{{- end -}}
{{- end -}}
