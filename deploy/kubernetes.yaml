# A three-node Tidings cluster in which each node has a stable name and its own volume. See docs/containers.md.
# Build deploy/Dockerfile, push the image to a registry that your cluster can pull from, set `image` below, and run:
#   openssl rand -base64 32 | kubectl create secret generic tidings-keys --from-file=keys=/dev/stdin
#   kubectl apply -f deploy/kubernetes.yaml
apiVersion: v1
# Agents use this Service as their seed. It is not for the API, because each request would reach a different agent.
kind: Service
metadata:
  name: tidings
  labels: {app.kubernetes.io/name: tidings}
spec:
  clusterIP: None
  # A pod becomes ready only after it has found its peers, so DNS must also list pods that are not ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: tidings}
  ports:
    - {name: gossip, port: 8434, protocol: UDP}
    - {name: gossip-streams, port: 8434, protocol: TCP}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tidings
  labels: {app.kubernetes.io/name: tidings}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: tidings}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tidings
  labels: {app.kubernetes.io/name: tidings}
spec:
  serviceName: tidings
  replicas: 3
  # Start all pods together, because the first pod does not become ready until it has found a peer.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: tidings}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidings}
    spec:
      # This covers the `preStop` hook, and up to nine seconds for the agent's departure.
      terminationGracePeriodSeconds: 20
      # Stop Kubernetes from injecting variables such as TIDINGS_PORT, which look like agent settings but are not.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Prefer different machines, so that the two copies of a confirmed write do not share one.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: tidings}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # By default, the kubelet would give the group access to the agent's private files at every start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: tidings
          image: tidings:0.3.0
          env:
            # Shared keys are stored under this name, so an existing installation must keep the name that it has.
            - name: TIDINGS_CLUSTER
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: TIDINGS_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            # The agent accepts both IPv4 and IPv6 addresses in brackets.
            - {name: TIDINGS_LISTEN, value: "[$(POD_IP)]:8434"}
            - {name: TIDINGS_SEED, value: "tidings:8434"}
            - {name: TIDINGS_KEY_FILE, value: /run/secrets/tidings/keys}
            - {name: TIDINGS_ENCRYPTION, value: "on"}
            # Probes and other commands inside the container use the socket, which never needs a token.
            - {name: TIDINGS_API, value: "unix:/run/tidings/api.sock,127.0.0.1:8435"}
            # A pod that finds no peers must stay unready, so that a rolling update does not go on to replace the
            # pods that have the cluster's state. With `replicas: 1`, set this to "0s".
            - {name: TIDINGS_READY_ALONE_AFTER, value: never}
          ports:
            - {name: gossip, containerPort: 8434, protocol: UDP}
            - {name: gossip-streams, containerPort: 8434, protocol: TCP}
          readinessProbe:
            exec: {command: [tidings, wait, --ready, --timeout, 1s]}
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            exec: {command: [tidings, status]}
            initialDelaySeconds: 30
            periodSeconds: 20
            timeoutSeconds: 10
          lifecycle:
            # When the whole namespace stops, outlast the sidecars, to see them depart and to save their last writes.
            preStop:
              exec: {command: [sleep, "10"]}
          resources:
            requests: {cpu: 20m, memory: 32Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tidings}
            - {name: agent-keys, mountPath: /run/secrets/tidings, readOnly: true}
            - {name: agent-socket, mountPath: /run/tidings}
      volumes:
        # The agent reads the file through the pod's `fsGroup`.
        - {name: agent-keys, secret: {secretName: tidings-keys, defaultMode: 0440}}
        - {name: agent-socket, emptyDir: {medium: Memory}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
