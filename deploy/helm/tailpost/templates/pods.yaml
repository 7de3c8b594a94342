{{- $name := include "tailpost.name" . }}
{{- $replicas := .Values.standby | ternary 2 1 }}
{{- $args := .Values.args }}
{{- with .Values.group.name }}
{{- if $.Values.standby }}{{ fail "`standby` and `group.name` are both set: in a group, each pod already takes over from the others" }}{{ end }}
{{- $replicas = int $.Values.group.replicas }}
{{- $args = concat (list "--group" .) $args }}
{{- end }}
{{- $words := list "run" "/etc/tailpost" "--watch" "--state-dir" "/var/lib/tailpost" "--http" (printf "%s:9095" .Values.listenAddress) }}
{{- range $args }}{{ $words = append $words (include "tailpost.text" .) }}{{ end }}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" "tailpost" }}
{{- if .Values.maintenance }}
{{- /* A changed ConfigMap reaches a pod a minute or so later, but the next command must read the new files. So a new pod takes its place. */}}
{{- $_ := set $annotations "checksum/pipelines" (toJson .Values.pipelines | sha256sum) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "tailpost.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.serviceAccount.annotations | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "tailpost.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "tailpost.selector" . | nindent 4 }}
  ports: [{name: http, port: 9095, targetPort: http}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "tailpost.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ $replicas }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "tailpost.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tailpost.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations: {{- merge (dict) (.Values.podAnnotations | default dict) $annotations | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      # A service's variables could be mistaken for tailpost's own.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext: {runAsNonRoot: true, runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "tailpost.selector" . | nindent 20 }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: tailpost
          image: "{{ required "`image.repository` is empty: name your image of tailpost" .Values.image.repository }}:{{ include "tailpost.text" (.Values.image.tag | default .Chart.AppVersion) }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if .Values.maintenance }}
          args: [idle]
          {{- else }}
          args: {{ toJson $words }}
          livenessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5, failureThreshold: 6}
          # Not /readyz: a target's outage or a held event would then block the update that repairs it.
          readinessProbe: {httpGet: {path: /healthz, port: http}, timeoutSeconds: 5}
          {{- end }}
          # An image of your own may lack the directory and the variable, which the commands of `kubectl exec` need.
          workingDir: /var/lib/tailpost
          env:
            - {name: TAILPOST_STATE_DIR, value: /var/lib/tailpost}
            {{- /* A server-side apply refuses a name that occurs twice. */}}
            {{- range .Values.env }}
            {{- if ne .name "TAILPOST_STATE_DIR" }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          {{- with .Values.secretVariables }}
          envFrom:
            {{- range . }}
            - secretRef: {name: {{ include "tailpost.text" . | quote }}}
            {{- end }}
          {{- end }}
          ports: [{name: http, containerPort: 9095}]
          resources: {{ toJson .Values.resources }}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: pipelines, mountPath: /etc/tailpost, readOnly: true}
            - {name: state, mountPath: /var/lib/tailpost}
            {{- range $index, $secret := .Values.secretFiles }}
            - {name: secret-{{ $index }}, mountPath: /run/secrets/{{ include "tailpost.text" $secret }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- with .Values.extraContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - {name: pipelines, configMap: {name: {{ $name }}}}
        {{- if not .Values.persistence.enabled }}
        - {name: state, emptyDir: {}}
        {{- end }}
        {{- range $index, $secret := .Values.secretFiles }}
        - {name: secret-{{ $index }}, secret: {secretName: {{ include "tailpost.text" $secret | quote }}}}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata: {name: state}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ include "tailpost.text" . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ include "tailpost.text" .Values.persistence.size | quote }}}}
  {{- end }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "tailpost.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tailpost.selector" . | nindent 6 }}
{{- end }}
