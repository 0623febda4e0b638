archive:
  url: s3://backups/store
  retention: 30d
  credentialsSecret: bucket
  keySecret: archive-keys
restore: {url: "s3://backups/store", revision: 1000004711, history: "2"}
envFrom: [{secretRef: {name: settings}}]
