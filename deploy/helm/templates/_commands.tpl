{{/* The commands that a refused upgrade prints. Each is one line for a POSIX shell. */}}

{{- define "raft-node.migrationSteps" -}}
{{- $etcd := .Settings.etcd }}
{{- $name := include "raft-node.name" . }}
{{- $kubectl := include "raft-node.kubectl" . }}
{{- $pod := include "raft-node.checkPod" . }}
{{- /* The hash keeps a check of other values from counting. */}}
{{- $suffix := print "-check-" (sha256sum $pod | trunc 5) }}
{{- $check := dict "chart" . "suffix" $suffix "pod" (replace `"@POD@-check"` (printf `"@POD@%s"` $suffix) $pod)
  "selector" (print "--selector=raft-node/check=" $name) }}
{{- $preparation := include "raft-node.keepClaimsCommand" . }}
{{- /* Before version 11, that hook removes the member of a pod that stops. */}}
{{- if and $etcd.isRunning ($etcd.container.lifecycle).preStop }}
{{- $preparation = print $preparation "\n  " $kubectl " patch statefulset " $name " --type=json --patch="
  `'[{"op":"remove","path":"/spec/template/spec/containers/0/lifecycle"}]'`
  "\n  " $kubectl " rollout status statefulset " $name }}
{{- end }}
{{- $_ := set $check "needsPreparation" $preparation -}}
the StatefulSet {{ $name }} is etcd's, and cannot be updated in place. Nothing was changed.
Save a backup, and run these commands in their order, in bash or zsh. Each command is one line.
{{- with $preparation }}

Keep etcd from losing members or claims when it stops:
{{ . }}
{{- end }}

Check that the new pods can start. etcd keeps serving. If the check fails, remove the cause, and repeat the upgrade:

  {{ include "raft-node.checkCommand" $check }}

Stop etcd. This command does nothing unless the check has passed. {{ include "raft-node.fateOfData" . }}

  {{ include "raft-node.stopCommand" $check }}

Then repeat the upgrade at once, with the same values. The cluster is down in between.
{{- end }}

{{/* The pods run one after the other, so a quota needs room for only one. */}}
{{- define "raft-node.checkCommand" -}}
{{- $s := .chart.Settings }}
{{- $kubectl := include "raft-node.kubectl" .chart }}
{{- $pod := print `"pod/$pod` .suffix `"` }}
{{- $wait := print $kubectl " wait " $pod " >/dev/null " }}
{{- $steps := list
  (print (include "raft-node.printCommand" .pod) " | " $kubectl " create --filename=-")
  (print $wait (include "raft-node.forContainer" (list "raft-node" "containerID")) " --timeout=90s")
  (print $wait (include "raft-node.forContainer" (list "raft-node" "state.terminated.reason")) " --timeout=30m")
  (print $kubectl " logs " $pod " --container=raft-node")
  (print $wait (include "raft-node.forContainer" (list "raft-node" "state.terminated.exitCode")) "=0 --timeout=0 2>&1") }}
{{- range rest (fromYaml .pod).spec.containers }}
{{- $steps = append $steps (print $wait (include "raft-node.forContainer" (list .name "containerID")) " --timeout=90s") }}
{{- end }}
{{- /* A quota is credited only once the whole pod has ended. */}}
{{- $steps = append $steps (print "{ " $kubectl " wait " $pod " --for=jsonpath='{.status.phase}'=Succeeded >/dev/null 2>&1; sleep 1; }") }}
{{- $steps = append $steps (print $kubectl " label " $pod " raft-node/verdict=passed >/dev/null") }}
{{- $failure := print $kubectl " events --types=Warning --for " $pod ` 2>/dev/null; echo "The check has failed at $pod. Leave etcd running."; exit 1` }}
{{- $kubectl }} delete pod {{ .selector }} >/dev/null && (for pod in {{ join " " $s.etcd.names }}; do {{ join " && " $steps }}
{{- "" }} || { {{ $failure }}; }; done; echo "The check has passed.")
{{- end }}

{{- define "raft-node.stopCommand" -}}
{{- $etcd := .chart.Settings.etcd }}
{{- $kubectl := include "raft-node.kubectl" .chart }}
{{- $checks := print (join (print .suffix " ") $etcd.names) .suffix }}
{{- $steps := list (print $kubectl " wait pod " $checks " --for=jsonpath='{.metadata.labels.raft-node/verdict}'=passed --timeout=0") }}
{{- if $etcd.isRunning }}
{{- $steps = append $steps (print $kubectl " wait pod " (join " " $etcd.names) " --for=condition=Ready --timeout=10s") }}
{{- /* Without a probe, a pod is ready even if its data belong to another cluster. */}}
{{- if and $etcd.hasClaims (gt (len $etcd.names) 1) (not $etcd.container.readinessProbe) }}
{{- $steps = append $steps (print `{ [ "$(` $kubectl " logs " .selector ` --container=raft-node --tail=-1 | grep '^Members of' | uniq | wc -l)" -eq 1 ]`
  ` || ! echo "The reports name several clusters. Repair the pod that differs."; }`) }}
{{- end }}
{{- end }}
{{- /* The preparation may have been skipped, or undone by a tool that syncs. */}}
{{- if .needsPreparation }}
{{- $objects := print "statefulset/" (include "raft-node.name" .chart) }}
{{- $fields := "{..whenDeleted}" }}
{{- if $etcd.isRunning }}
{{- $objects = print $objects " pod/" (join " pod/" $etcd.names) }}
{{- $fields = print $fields `{..containers[?(@.name=="` $etcd.container.name `")].lifecycle}` }}
{{- end }}
{{- $steps = append $steps (print "found=$(" $kubectl " get " $objects " --output=jsonpath='" $fields "')") }}
{{- $steps = append $steps (print `{ ! echo "$found" | grep -qE 'Delete|preStop'`
  ` || ! echo "etcd would lose members or claims. Run the first commands."; }`) }}
{{- end }}
{{- $steps = append $steps (print $kubectl " delete pod " .selector) }}
{{- append $steps (include "raft-node.deleteCommand" .chart) | join " && " }}
{{- end }}

{{/* A flag of `kubectl wait`. Takes a list: a container's name, and a field of its status. */}}
{{- define "raft-node.forContainer" -}}
--for=jsonpath='{.status.containerStatuses[?(@.name=="{{ first . | replace "'" "" }}")].{{ last . }}}'
{{- end }}

{{/* Takes JSON, and prints it with the shell's `$pod` for `@POD@`. All else stays text. */}}
{{- define "raft-node.printCommand" -}}
printf %s '{{ replace "'" `\u0027` . | replace "@POD@" `'"$pod"'` }}'
{{- end }}

{{- define "raft-node.keepClaimsCommand" -}}
{{- if eq (dig "spec" "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" .Settings.present) "Delete" }}
  {{ include "raft-node.kubectl" . }} patch statefulset {{ include "raft-node.name" . }} --type=json --patch=
{{- `'[{"op":"remove","path":"/spec/persistentVolumeClaimRetentionPolicy"}]'` }}
{{- end }}
{{- end }}

{{- define "raft-node.deleteCommand" -}}
{{ include "raft-node.kubectl" . }} delete statefulset {{ include "raft-node.name" . }} --cascade=foreground
{{- end }}

{{- define "raft-node.kubectl" -}}
kubectl --namespace {{ .Release.Namespace }}
{{- end }}

{{- define "raft-node.fateOfData" -}}
{{- if .Settings.present.spec.volumeClaimTemplates -}}
The claims stay, and the new pods continue with their data.
{{- else -}}
The pods have no claims, so their data will be lost: restore a backup (deploy/helm/README.md).
{{- end }}
{{- end }}
