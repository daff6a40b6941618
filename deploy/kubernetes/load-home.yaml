# Temporary pod for copying a home directory or a single file to the volume of cosigner-1 (see README.md).
# Delete the pod when you are done.
apiVersion: v1
kind: Pod
metadata:
  name: load-cosigner-1
spec:
  # Run on the host where the volume is attached.
  affinity:
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: { matchLabels: { statefulset.kubernetes.io/pod-name: cosigner-1 } }
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 0
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    # Preserves the permissions of a home directory that is already on the volume.
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: load
      # Any image with a shell, tar and coreutils.
      image: debian:stable-slim
      command: [sleep, infinity]
      securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
      volumeMounts: [{ name: home, mountPath: /var/lib/cosigner }]
  volumes:
    - name: home
      persistentVolumeClaim: { claimName: home-cosigner-1 }
