{{/* Translates Bitnami's values for the ways by which clients and Prometheus reach the members. */}}

{{- define "raft-node.translateService" -}}
{{- $s := .Settings }}
{{- $headless := $s.service.headless | default dict }}
{{- include "raft-node.evaluate" (list . $headless "annotations") }}
{{- $_ := set $s.passed "headlessAnnotations" (merge ($headless.annotations | default dict) $s.passed.annotations) }}
{{- include "raft-node.evaluate" (list . $s.service "annotations" "extraPorts" "sessionAffinityConfig") }}
{{- with $s.service }}
{{- if eq (toString .enabled) "false" }}{{ $_ := set . "type" "ClusterIP" }}{{ end }}
{{- $_ := set . "annotations" (merge (.annotations | default dict) $s.passed.annotations) }}
{{- $_ := set $s.passed "clientPortName" .clientPortNameOverride }}
{{- $_ := set $s.passed "peerPortName" .peerPortNameOverride }}
{{- $_ := set $s.passed "ports" (.extraPorts | default list) }}
{{- $_ := set $s.passed "clientPort" ((.ports).client | default .port) }}
{{- $_ := set $s.passed "peerPort" ((.ports).peer | default .peerPort | default 2380) }}
{{- $_ := set $s.passed "service" (pick . "clusterIP" "externalIPs" "sessionAffinity" "sessionAffinityConfig") }}
{{- if ne .type "ClusterIP" }}
{{- $_ := set $s.passed "nodePort" ((.nodePorts).client | default (.nodePorts).clientPort) }}
{{- $_ := merge $s.passed.service (pick . "externalTrafficPolicy") }}
{{- end }}
{{- if eq .type "LoadBalancer" }}
{{- $_ := merge $s.passed.service (pick . "loadBalancerIP" "loadBalancerClass" "loadBalancerSourceRanges") }}
{{- end }}
{{- end }}
{{- end }}

{{- define "raft-node.translateNetworkPolicy" -}}
{{- $s := .Settings }}
{{- $policy := $s.networkPolicy }}
{{- include "raft-node.evaluate" (list . $policy "extraIngress" "extraEgress") }}
{{- if eq (toString $policy.allowExternal) "false" }}
{{- $label := dict (print (include "raft-node.name" .) "-client") "true" }}
{{- $clients := append ($policy.clients | default list) (dict "podSelector" (dict "matchLabels" $label)) }}
{{- /* As in Bitnami's chart, the pods' labels count only beside the namespaces' labels. */}}
{{- if $policy.ingressNSMatchLabels }}
{{- $from := dict }}
{{- range $selector, $given := dict "namespaceSelector" $policy.ingressNSMatchLabels "podSelector" $policy.ingressNSPodMatchLabels }}
{{- $labels := dict }}
{{- range $key, $value := $given }}{{ $_ := set $labels $key (toString $value) }}{{ end }}
{{- with $labels }}{{ $_ := set $from $selector (dict "matchLabels" .) }}{{ end }}
{{- end }}
{{- $clients = append $clients $from }}
{{- end }}
{{- $_ := set $policy "clients" $clients }}
{{- end }}
{{- $_ := set $s.passed "ingress" $policy.extraIngress }}
{{- /* No rule by default, because one that allows all would void the user's own policies. */}}
{{- if eq (toString $policy.allowExternalEgress) "true" }}
{{- $_ := set $s.passed "egress" (list dict) }}
{{- else if eq (toString $policy.allowExternalEgress) "false" }}
{{- $dns := fromYaml "ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]" }}
{{- $members := dict "podSelector" (dict "matchLabels" (include "raft-node.selector" . | fromYaml)) }}
{{- $_ := set $s.passed "egress" (concat (list $dns (dict "to" (list $members))) ($policy.extraEgress | default list)) }}
{{- end }}
{{- end }}

{{- define "raft-node.translateMetrics" -}}
{{- $s := .Settings }}
{{- $metrics := $s.metrics | default dict }}
{{- if $metrics.enabled }}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381" }}
{{- $_ := set $s "podAnnotations" (merge ($s.podAnnotations | default dict) $scrape) }}
{{- /* Two monitors would count each member twice. */}}
{{- if and ($metrics.podMonitor).enabled (not $s.serviceMonitor.enabled) }}
{{- include "raft-node.evaluate" (list . $metrics.podMonitor "additionalLabels" "relabelings") }}
{{- $_ := set $s.passed "podMonitor" $metrics.podMonitor }}
{{- end }}
{{- end }}
{{- if $metrics.useSeparateEndpoint }}
{{- $port := ($s.containerPorts).metrics | default 9090 | int }}
{{- if ne $port 2381 }}{{ $_ := set $s.passed "metricsPort" $port }}{{ end }}
{{- if eq $s.service.type "ClusterIP" }}
{{- $entry := dict "name" "metrics" "port" (($s.service.ports).metrics | default 9090 | int) "targetPort" "metrics" }}
{{- $_ := set $s.passed "ports" (append $s.passed.ports $entry) }}
{{- end }}
{{- end }}
{{- end }}
