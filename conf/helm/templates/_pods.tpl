{{/*
The settings that the pods of all components take. OWN-VALUES are those under `backup` or `proxy`, and empty for members.
Their defaults are here, because `helm upgrade --reuse-values` does not read the values.yaml of a newer chart.
*/}}

{{/* The metadata of one component's pods. Takes (list . COMPONENT OWN-VALUES). */}}
{{- define "dualmode.podMetadata" -}}
{{- $all := (first .).Values -}}
{{- $labels := include "dualmode.labels" (initial .) | fromYaml -}}
{{- range $name, $value := merge (dict) ((last .).podLabels | default dict) ($all.podLabels | default dict) -}}
{{- if hasKey $labels $name -}}
{{- fail (printf "podLabels cannot set %s, by which the chart selects its pods" $name) -}}
{{- end -}}
{{- $_ := set $labels $name $value -}}
{{- end -}}
labels: {{ toJson $labels }}
{{- with merge (dict) ((last .).podAnnotations | default dict) ($all.podAnnotations | default dict) }}
{{- if hasKey . "dualmode/force-new-cluster" }}
{{- fail "podAnnotations cannot set dualmode/force-new-cluster: annotate only the one pod to force" }}
{{- end }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* A component's own value, or else the one for all pods, as YAML under the key `value`. Takes (list . OWN-VALUES KEY). */}}
{{- define "dualmode.setting" -}}
{{- $own := index . 1 -}}
value: {{ get (hasKey $own (last .) | ternary $own (first .).Values) (last .) | toJson }}
{{- end }}

{{/* The items of a list setting, to continue a list of the chart's. Takes (list . OWN-VALUES KEY). */}}
{{- define "dualmode.items" -}}
{{- with (include "dualmode.setting" . | fromYaml).value }}{{ toYaml . }}{{ end -}}
{{- end }}

{{/* DEFAULTS with the fields of a setting, in which null or "" removes a field. Takes (list . OWN-VALUES KEY DEFAULTS). */}}
{{- define "dualmode.withDefaults" -}}
{{- $result := last . -}}
{{- range $values := list (first .).Values (index . 1) -}}
{{- range $name, $value := get $values (index $ 2) | default dict -}}
{{- if eq $name "enabled" -}}
{{- fail (printf `%s has no field enabled: remove it, and set each field that you do not want to ""` (index $ 2)) -}}
{{- else if has (toJson $value) (list "null" `""`) -}}
{{- $_ := unset $result $name -}}
{{- else -}}
{{- $_ := set $result $name $value -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ toJson $result }}
{{- end }}

{{/* The security context of one component's pods. Takes (list . OWN-VALUES). */}}
{{- define "dualmode.podSecurityContext" -}}
{{- $defaults := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532
  "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{ include "dualmode.withDefaults" (concat . (list "podSecurityContext" $defaults)) }}
{{- end }}

{{/* The mode of mounted keys. Without an fsGroup, they belong to root and its group. Takes (list . OWN-VALUES). */}}
{{- define "dualmode.secretMode" -}}
{{ hasKey (include "dualmode.podSecurityContext" . | fromJson) "fsGroup" | ternary "0440" "0444" }}
{{- end }}

{{/* The affinity of one component's pods, to which members add `antiAffinity`. Takes (list . COMPONENT OWN-VALUES). */}}
{{- define "dualmode.affinity" -}}
{{- $affinity := (include "dualmode.setting" (list (first .) (last .) "affinity") | fromYaml).value | default dict -}}
{{- if eq (index . 1) "member" -}}
{{- $selector := dict "matchLabels" (include "dualmode.labels" (initial .) | fromYaml) -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- if eq (first .).Values.antiAffinity "preferred" -}}
{{- $term = dict "weight" 100 "podAffinityTerm" $term -}}
{{- end -}}
{{- $key := printf "%sDuringSchedulingIgnoredDuringExecution" (first .).Values.antiAffinity -}}
{{- $terms := $affinity.podAntiAffinity | default dict -}}
{{- $_ := set $affinity "podAntiAffinity" (set $terms $key (append (get $terms $key | default list) $term)) -}}
{{- end -}}
{{ toJson $affinity }}
{{- end }}

{{/* The settings of one component's pods. Takes (list . COMPONENT OWN-VALUES). */}}
{{- define "dualmode.pod" -}}
{{- $root := first . -}}
{{- $own := last . -}}
{{- range $name := list "serviceAccountName" "priorityClassName" -}}
{{- with get $own $name | default (get $root.Values $name) -}}
{{ $name }}: {{ quote . }}
{{ end -}}
{{- end -}}
# Workload identities mount a token of their own.
automountServiceAccountToken: false
# A Service named etcd would otherwise add variables such as ETCD_PORT.
enableServiceLinks: false
{{- $secrets := list }}
{{- $global := ($root.Values.global).imagePullSecrets | default list }}
{{- range concat ($root.Values.imagePullSecrets | default list) (kindIs "slice" $global | ternary $global (list $global)) }}
{{- $secrets = append $secrets (kindIs "string" . | ternary (dict "name" .) .) }}
{{- end }}
imagePullSecrets: {{ uniq $secrets | toJson }}
{{- range $name := list "nodeSelector" "tolerations" }}
{{- with (include "dualmode.setting" (list $root $own $name) | fromYaml).value }}
{{ $name }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- with include "dualmode.affinity" . | fromJson }}
affinity: {{ toJson . }}
{{- end }}
{{- $selector := dict "matchLabels" (include "dualmode.labels" (initial .) | fromYaml) }}
{{- with (include "dualmode.setting" (list $root $own "topologySpreadConstraints") | fromYaml).value }}
topologySpreadConstraints:
  {{- range . }}
  - {{ set . "labelSelector" (.labelSelector | default $selector) | toJson }}
  {{- end }}
{{- end }}
securityContext: {{ include "dualmode.podSecurityContext" (list $root $own) }}
{{- end }}

{{/* The settings that all containers share. Takes (list . OWN-VALUES). */}}
{{- define "dualmode.container" -}}
{{- $defaults := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
image: {{ required "set image to the image built from conf/Containerfile" (first .).Values.image | quote }}
{{- with (first .).Values.imagePullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext: {{ include "dualmode.withDefaults" (concat . (list "securityContext" $defaults)) }}
{{- end }}
