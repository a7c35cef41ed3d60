"use strict";
// The protobuf field names of common Kubernetes object kinds.

// Each line has a type, then its fields as `number name:type`. [] marks a list, {} a map with string keys, and the name
// ^ an inlined message. A field without a type is a scalar, and the fields of `Unnamed` are shown by number.
const KUBERNETES_TYPES = `
Meta 1 name 2 generateName 3 namespace 4 selfLink 5 uid 6 resourceVersion 7 generation 8 creationTimestamp:Time 9 deletionTimestamp:Time 10 deletionGracePeriodSeconds 11 labels{} 12 annotations{} 13 ownerReferences[]:Owner 14 finalizers[] 17 managedFields[]:Managed
Owner 1 kind 3 name 4 uid 5 apiVersion 6 controller:Bool 7 blockOwnerDeletion:Bool
Managed 1 manager 2 operation 3 apiVersion 4 time:Time 6 fieldsType 7 fieldsV1:Raw 8 subresource
Reference 1 kind 2 namespace 3 name 4 uid 5 apiVersion 6 resourceVersion 7 fieldPath
Name 1 name
Address 1 ip
Selector 1 matchLabels{} 2 matchExpressions[]:Expression
Expression 1 key 2 operator 3 values[]

Pod 1 metadata:Meta 2 spec:PodSpec 3 status:PodStatus
Template 1 metadata:Meta 2 spec:PodSpec
PodSpec 1 volumes[]:Volume 2 containers[]:Container 3 restartPolicy 4 terminationGracePeriodSeconds 5 activeDeadlineSeconds 6 dnsPolicy 7 nodeSelector{} 8 serviceAccountName 9 serviceAccount 10 nodeName 11 hostNetwork:Bool 12 hostPID:Bool 13 hostIPC:Bool 14 securityContext:PodSecurity 15 imagePullSecrets[]:Name 16 hostname 17 subdomain 18 affinity:Unnamed 19 schedulerName 20 initContainers[]:Container 21 automountServiceAccountToken:Bool 22 tolerations[]:Toleration 24 priorityClassName 25 priority 29 runtimeClassName 30 enableServiceLinks:Bool 31 preemptionPolicy
PodSecurity 2 runAsUser 3 runAsNonRoot:Bool 4 supplementalGroups[] 5 fsGroup 6 runAsGroup
Container 1 name 2 image 3 command[] 4 args[] 5 workingDir 6 ports[]:ContainerPort 7 env[]:Variable 8 resources:Resources 9 volumeMounts[]:Mount 10 livenessProbe:Probe 11 readinessProbe:Probe 13 terminationMessagePath 14 imagePullPolicy 15 securityContext:Security 16 stdin:Bool 17 stdinOnce:Bool 18 tty:Bool 19 envFrom[]:EnvironmentSource 20 terminationMessagePolicy 22 startupProbe:Probe 24 restartPolicy
ContainerPort 1 name 2 hostPort 3 containerPort 4 protocol 5 hostIP
Variable 1 name 2 value 3 valueFrom:VariableSource
VariableSource 1 fieldRef:FieldPath 3 configMapKeyRef:KeyOf 4 secretKeyRef:KeyOf
EnvironmentSource 1 prefix 2 configMapRef:EnvironmentOf 3 secretRef:EnvironmentOf
EnvironmentOf 1 ^:Name 2 optional:Bool
FieldPath 1 apiVersion 2 fieldPath
KeyOf 1 ^:Name 2 key 3 optional:Bool
Resources 1 limits{}:Quantity 2 requests{}:Quantity
Mount 1 name 2 readOnly:Bool 3 mountPath 4 subPath 5 mountPropagation
Probe 1 ^:Handler 2 initialDelaySeconds 3 timeoutSeconds 4 periodSeconds 5 successThreshold 6 failureThreshold
Handler 1 exec:Exec 2 httpGet:HttpGet 3 tcpSocket:TcpSocket
Exec 1 command[]
HttpGet 1 path 2 port:IntOrString 3 host 4 scheme
TcpSocket 1 port:IntOrString 2 host
Security 2 privileged:Bool 4 runAsUser 5 runAsNonRoot:Bool 6 readOnlyRootFilesystem:Bool 7 allowPrivilegeEscalation:Bool 8 runAsGroup
Toleration 1 key 2 operator 3 value 4 effect 5 tolerationSeconds
Volume 1 name 2 ^:VolumeSource
VolumeSource 1 hostPath:HostPath 2 emptyDir:EmptyDir 6 secret:SecretVolume 7 nfs:Nfs 10 persistentVolumeClaim:ClaimVolume 19 configMap:MapVolume 26 projected:Projected
Nfs 1 server 2 path 3 readOnly:Bool
HostPath 1 path 2 type
Local 1 path 2 fsType
EmptyDir 1 medium 2 sizeLimit:Quantity
SecretVolume 1 secretName 2 items[]:KeyPath 3 defaultMode 4 optional:Bool
ClaimVolume 1 claimName 2 readOnly:Bool
MapVolume 1 ^:Name 2 items[]:KeyPath 3 defaultMode 4 optional:Bool
KeyPath 1 key 2 path 3 mode
Projected 1 sources[]:Unnamed 2 defaultMode
PodStatus 1 phase 2 conditions[]:Condition 3 message 4 reason 5 hostIP 6 podIP 7 startTime:Time 8 containerStatuses[]:ContainerStatus 9 qosClass 10 initContainerStatuses[]:ContainerStatus 12 podIPs[]:Address 16 hostIPs[]:Address 17 observedGeneration
Condition 1 type 2 status 3 lastProbeTime:Time 4 lastTransitionTime:Time 5 reason 6 message 7 observedGeneration
ContainerStatus 1 name 2 state:ContainerState 3 lastState:ContainerState 4 ready:Bool 5 restartCount 6 image 7 imageID 8 containerID 9 started:Bool
ContainerState 1 waiting:Waiting 2 running:Running 3 terminated:Terminated
Waiting 1 reason 2 message
Running 1 startedAt:Time
Terminated 1 exitCode 2 signal 3 reason 4 message 5 startedAt:Time 6 finishedAt:Time 7 containerID

Deployment 1 metadata:Meta 2 spec:DeploymentSpec 3 status:DeploymentStatus
DeploymentSpec 1 replicas 2 selector:Selector 3 template:Template 4 strategy:Strategy 5 minReadySeconds 6 revisionHistoryLimit 7 paused:Bool 9 progressDeadlineSeconds
Strategy 1 type 2 rollingUpdate:Rolling
Rolling 1 maxUnavailable:IntOrString 2 maxSurge:IntOrString
DeploymentStatus 1 observedGeneration 2 replicas 3 updatedReplicas 4 availableReplicas 5 unavailableReplicas 6 conditions[]:DeploymentCondition 7 readyReplicas
DeploymentCondition 1 type 2 status 4 reason 5 message 6 lastUpdateTime:Time 7 lastTransitionTime:Time
ReplicaSet 1 metadata:Meta 2 spec:ReplicaSetSpec 3 status:ReplicaSetStatus
ReplicaSetSpec 1 replicas 2 selector:Selector 3 template:Template 4 minReadySeconds
ReplicaSetStatus 1 replicas 2 fullyLabeledReplicas 3 observedGeneration 4 readyReplicas 5 availableReplicas
StatefulSet 1 metadata:Meta 2 spec:StatefulSetSpec 3 status:StatefulSetStatus
StatefulSetSpec 1 replicas 2 selector:Selector 3 template:Template 5 serviceName 6 podManagementPolicy 8 revisionHistoryLimit
StatefulSetStatus 1 observedGeneration 2 replicas 3 readyReplicas 4 currentReplicas 5 updatedReplicas 6 currentRevision 7 updateRevision 11 availableReplicas
DaemonSet 1 metadata:Meta 2 spec:DaemonSetSpec 3 status:DaemonSetStatus
DaemonSetSpec 1 selector:Selector 2 template:Template 4 minReadySeconds 6 revisionHistoryLimit
DaemonSetStatus 1 currentNumberScheduled 2 numberMisscheduled 3 desiredNumberScheduled 4 numberReady 5 observedGeneration 6 updatedNumberScheduled 7 numberAvailable 8 numberUnavailable
Job 1 metadata:Meta 2 spec:JobSpec 3 status:JobStatus
JobSpec 1 parallelism 2 completions 3 activeDeadlineSeconds 4 selector:Selector 6 template:Template 7 backoffLimit 8 ttlSecondsAfterFinished 9 completionMode 10 suspend:Bool
JobStatus 1 conditions[]:Condition 2 startTime:Time 3 completionTime:Time 4 active 5 succeeded 6 failed 9 ready
CronJob 1 metadata:Meta 2 spec:CronJobSpec 3 status:CronJobStatus
CronJobSpec 1 schedule 2 startingDeadlineSeconds 3 concurrencyPolicy 4 suspend:Bool 5 jobTemplate:JobTemplate 6 successfulJobsHistoryLimit 7 failedJobsHistoryLimit 8 timeZone
JobTemplate 1 metadata:Meta 2 spec:JobSpec
CronJobStatus 1 active[]:Reference 4 lastScheduleTime:Time 5 lastSuccessfulTime:Time

Service 1 metadata:Meta 2 spec:ServiceSpec 3 status:Balanced
Balanced 1 loadBalancer:Balancer
Balancer 1 ingress[]:BalancerAddress
BalancerAddress 1 ip 2 hostname 3 ipMode
ServiceSpec 1 ports[]:ServicePort 2 selector{} 3 clusterIP 4 type 5 externalIPs[] 7 sessionAffinity 8 loadBalancerIP 9 loadBalancerSourceRanges[] 10 externalName 11 externalTrafficPolicy 12 healthCheckNodePort 13 publishNotReadyAddresses:Bool 17 ipFamilyPolicy 18 clusterIPs[] 19 ipFamilies[] 20 allocateLoadBalancerNodePorts:Bool 21 loadBalancerClass 22 internalTrafficPolicy
ServicePort 1 name 2 protocol 3 port 4 targetPort:IntOrString 5 nodePort 6 appProtocol
Endpoints 1 metadata:Meta 2 subsets[]:Subset
Subset 1 addresses[]:EndpointAddress 2 notReadyAddresses[]:EndpointAddress 3 ports[]:SubsetPort
EndpointAddress 1 ip 2 targetRef:Reference 3 hostname 4 nodeName
SubsetPort 1 name 2 port 3 protocol 4 appProtocol
EndpointSlice 1 metadata:Meta 2 endpoints[]:Endpoint 3 ports[]:SlicePort 4 addressType
Endpoint 1 addresses[] 2 conditions:EndpointConditions 3 hostname 4 targetRef:Reference 6 nodeName 7 zone
EndpointConditions 1 ready:Bool 2 serving:Bool 3 terminating:Bool
SlicePort 1 name 2 protocol 3 port 4 appProtocol

ConfigMap 1 metadata:Meta 2 data{} 3 binaryData{} 4 immutable:Bool
Secret 1 metadata:Meta 2 data{} 3 type 4 stringData{} 5 immutable:Bool
Namespace 1 metadata:Meta 2 spec:NamespaceSpec 3 status:NamespaceStatus
NamespaceSpec 1 finalizers[]
NamespaceStatus 1 phase 2 conditions[]:Unnamed
ServiceAccount 1 metadata:Meta 2 secrets[]:Reference 3 imagePullSecrets[]:Name 4 automountServiceAccountToken:Bool
Event 1 metadata:Meta 2 involvedObject:Reference 3 reason 4 message 5 source:EventSource 6 firstTimestamp:Time 7 lastTimestamp:Time 8 count 9 type 10 eventTime:Time 12 action 13 related:Reference 14 reportingComponent 15 reportingInstance
EventSource 1 component 2 host
Lease 1 metadata:Meta 2 spec:LeaseSpec
LeaseSpec 1 holderIdentity 2 leaseDurationSeconds 3 acquireTime:Time 4 renewTime:Time 5 leaseTransitions
Node 1 metadata:Meta 2 spec:NodeSpec 3 status:NodeStatus
NodeSpec 1 podCIDR 3 providerID 4 unschedulable:Bool 5 taints[]:Taint 7 podCIDRs[]
Taint 1 key 2 value 3 effect 4 timeAdded:Time
NodeStatus 1 capacity{}:Quantity 2 allocatable{}:Quantity 3 phase 4 conditions[]:Condition 5 addresses[]:NodeAddress 7 nodeInfo:NodeInfo 8 images[]:Image 9 volumesInUse[]
Image 1 names[] 2 sizeBytes
NodeAddress 1 type 2 address
NodeInfo 1 machineID 2 systemUUID 3 bootID 4 kernelVersion 5 osImage 6 containerRuntimeVersion 7 kubeletVersion 8 kubeProxyVersion 9 operatingSystem 10 architecture
Role 1 metadata:Meta 2 rules[]:Rule
ClusterRole 1 metadata:Meta 2 rules[]:Rule
Rule 1 verbs[] 2 apiGroups[] 3 resources[] 4 resourceNames[] 5 nonResourceURLs[]
RoleBinding 1 metadata:Meta 2 subjects[]:Subject 3 roleRef:RoleRef
ClusterRoleBinding 1 metadata:Meta 2 subjects[]:Subject 3 roleRef:RoleRef
Subject 1 kind 2 apiGroup 3 name 4 namespace
RoleRef 1 apiGroup 2 kind 3 name
PriorityClass 1 metadata:Meta 2 value 3 globalDefault:Bool 4 description 5 preemptionPolicy

PersistentVolumeClaim 1 metadata:Meta 2 spec:ClaimSpec 3 status:ClaimStatus
ClaimSpec 1 accessModes[] 2 resources:Resources 3 volumeName 4 selector:Selector 5 storageClassName 6 volumeMode
ClaimStatus 1 phase 2 accessModes[] 3 capacity{}:Quantity
PersistentVolume 1 metadata:Meta 2 spec:VolumeSpec 3 status:VolumeStatus
VolumeSpec 1 capacity{}:Quantity 2 ^:Storage 3 accessModes[] 4 claimRef:Reference 5 persistentVolumeReclaimPolicy 6 storageClassName 7 mountOptions[] 8 volumeMode
Storage 3 hostPath:HostPath 5 nfs:Nfs 20 local:Local 22 csi:Csi
Csi 1 driver 2 volumeHandle 3 readOnly:Bool 4 fsType 5 volumeAttributes{}
VolumeStatus 1 phase 2 message 3 reason 4 lastPhaseTransitionTime:Time
StorageClass 1 metadata:Meta 2 provisioner 3 parameters{} 4 reclaimPolicy 5 mountOptions[] 6 allowVolumeExpansion:Bool 7 volumeBindingMode

Ingress 1 metadata:Meta 2 spec:IngressSpec 3 status:Balanced
IngressSpec 1 defaultBackend:Backend 2 tls[]:Tls 3 rules[]:IngressRule 4 ingressClassName
Tls 1 hosts[] 2 secretName
IngressRule 1 host 2 ^:IngressProtocol
IngressProtocol 1 http:IngressPaths
IngressPaths 1 paths[]:IngressPath
IngressPath 1 path 2 backend:Backend 3 pathType
Backend 4 service:BackendService
BackendService 1 name 2 port:BackendPort
BackendPort 1 name 2 number
PodDisruptionBudget 1 metadata:Meta 2 spec:BudgetSpec 3 status:BudgetStatus
BudgetSpec 1 minAvailable:IntOrString 2 selector:Selector 3 maxUnavailable:IntOrString 4 unhealthyPodEvictionPolicy
BudgetStatus 1 observedGeneration 3 disruptionsAllowed 4 currentHealthy 5 desiredHealthy 6 expectedPods
`;
