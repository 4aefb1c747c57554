# A three-node Tidings cluster in which each node has a stable name and its own volume. See docs/containers.md.
# Build deploy/Dockerfile, push the image to a registry that your cluster can pull from, set `image` below, and run:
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
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: tidings
          image: tidings:0.2.0
          env:
            # Pod addresses move between namespaces, and installations with the same cluster name would then merge.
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
            # A pod that finds no peers must stay unready, so that a rolling update does not go on to replace the
            # pods that have the cluster's state. With `replicas: 1`, set this to "0s".
            - {name: TIDINGS_READY_ALONE_AFTER, value: never}
          ports:
            - {name: gossip, containerPort: 8434, protocol: UDP}
            - {name: gossip-streams, containerPort: 8434, protocol: TCP}
          # The probes run commands instead of using HTTP, because the API has no token and so listens on loopback only.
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
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tidings}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Mi}
