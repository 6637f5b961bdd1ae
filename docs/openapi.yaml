components:
  schemas:
    Attempts:
      additionalProperties: false
      properties:
        items:
          description: "Their numbers, for the parameter attempt of its logs: oldest first, among its last 2,000"
          items:
            format: int32
            minimum: 0
            type: integer
          type: array
      required:
        - items
      type: object
    Booking:
      additionalProperties: false
      properties:
        all:
          description: It has all GPUs of its pool, for maintenance
          type: boolean
        from:
          format: date-time
          type: string
        gpus:
          description: Numbers of the booked GPUs; one that goes out of service is replaced
          items:
            format: int64
            type: integer
          type: array
        id:
          format: int64
          minimum: 0
          type: integer
        kind:
          description: Model of its GPUs, if it named one or its pool has several
          type: string
        pool:
          type: string
        problem:
          description: Which of its GPUs are out of service, and could not be replaced yet. Its own tenant and operators also learn which GPUs it has lost, whether it has moved to another kind, and which are open to other tenants
          type: string
        tenant:
          type: string
        to:
          format: date-time
          type: string
        warning:
          description: How it differs from what was asked for; only in the response that creates it
          type: string
      required:
        - id
        - tenant
        - pool
        - gpus
        - from
        - to
      type: object
    BookingOutlook:
      additionalProperties: false
      properties:
        gpus:
          description: Of all pools
          format: int64
          type: integer
        hours:
          items:
            $ref: "#/components/schemas/TakenGPUs"
          type: array
      required:
        - gpus
        - hours
      type: object
    BookingSpec:
      additionalProperties: false
      properties:
        all:
          description: Book all GPUs of the pool for maintenance, whatever runs there or is guaranteed; only for operators
          type:
            - boolean
            - "null"
        for:
          description: Duration
          examples:
            - 8h
          maxLength: 32
          minLength: 1
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type: string
        from:
          description: "Start time (RFC 3339); default: now"
          examples:
            - "2026-12-03T08:00:00Z"
          maxLength: 64
          pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9]))?$
          patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z
          type:
            - string
            - "null"
        gpus:
          description: Number of GPUs; required unless all is set
          examples:
            - 8
          format: int64
          maximum: 100000
          minimum: 1
          type:
            - integer
            - "null"
        kind:
          description: "Model of the GPUs, as after the colon in a task's gpus; default: the pool's default_kind, or else any"
          maxLength: 256
          type:
            - string
            - "null"
        pool:
          description: As for a task
          maxLength: 128
          type:
            - string
            - "null"
        tenant:
          description: As for a task
          maxLength: 128
          type:
            - string
            - "null"
      required:
        - for
      type: object
    Capability:
      additionalProperties: false
      properties:
        available:
          type: boolean
        why:
          description: Why it is not available
          type: string
      required:
        - available
      type: object
    Consumed:
      additionalProperties: false
      properties:
        gpu_memory_mib:
          description: Peak of the sampled memory on all its GPUs together
          format: int64
          type: integer
        gpu_utilization:
          description: Mean compute utilisation of its GPUs, 0 to 1; absent if they were never sampled
          format: double
          type: number
        max_rss_kib:
          description: Peak resident memory of its largest process
          format: int64
          type: integer
        system_cpu_seconds:
          format: double
          type: number
        user_cpu_seconds:
          format: double
          type: number
      type: object
    DownloadProgress:
      additionalProperties: false
      properties:
        done_mib:
          format: int64
          type: integer
        total_mib:
          format: int64
          type: integer
      required:
        - done_mib
        - total_mib
      type: object
    EarlierAttempt:
      additionalProperties: false
      properties:
        code:
          description: Reason code of the requeue
          examples:
            - preempted
          type: string
        ended:
          format: date-time
          type: string
        exit:
          $ref: "#/components/schemas/Exit"
        kind:
          description: GPU model that it had
          type: string
        max_runtime:
          type: string
        partition:
          description: As for the task
          type: string
        pool:
          type: string
        started:
          description: Its start, or its last wake
          format: date-time
          type: string
      required:
        - started
        - ended
        - code
        - pool
      type: object
    EndedTask:
      additionalProperties: false
      properties:
        bytes:
          description: Disk space of its logs and its working directory
          format: int64
          type: integer
        id:
          format: int64
          minimum: 0
          type: integer
        name:
          type: string
        state:
          description: Absent if the task has left the history, and stays only for files that nobody had fetched
          type: string
        tenant:
          type: string
      required:
        - id
        - tenant
        - bytes
      type: object
    Event:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        fact:
          description: The journal record; its schema depends on the kind
        kind:
          examples:
            - task.state
          type: string
        seq:
          description: Sequence number; send it as Last-Event-ID to resume after this event
          format: int64
          minimum: 0
          type: integer
        task:
          format: int64
          minimum: 0
          type: integer
        tenant:
          type: string
        text:
          description: Human-readable description; for a task's events, the task is the implied subject
          examples:
            - runs again
          type: string
      required:
        - seq
        - at
        - kind
        - text
        - fact
      type: object
    Exit:
      additionalProperties: false
      properties:
        code:
          description: Exit code of the program; 128 + the signal number after a signal
          format: int64
          type: integer
        failed_member:
          description: For a failure in a gang, the index of the member; absent for member 0
          format: int64
          type: integer
        lost:
          description: Why the real exit status is unknown
          type: string
        oom:
          description: Killed for exceeding its memory limit
          type: boolean
        signal:
          description: The signal that ended it
          examples:
            - SIGKILL
          type: string
      required:
        - code
      type: object
    Explanation:
      additionalProperties: false
      properties:
        actions:
          description: Which of park, resize, preempt and rerun the task allows now
          items:
            type: string
          type:
            - array
            - "null"
        ahead:
          description: Number of tasks ahead of it in the queue
          format: int64
          type: integer
        array:
          $ref: "#/components/schemas/Progress"
          description: Progress of its array
        behind:
          description: Whose tasks it waits behind and why, as a sentence
          type: string
        code:
          description: Machine-readable reason code
          examples:
            - waiting_for_gpus
          type: string
        detail:
          description: Its allocations and their start times, as sentences
          items:
            type: string
          type:
            - array
            - "null"
        message:
          description: Human-readable explanation, with the arithmetic
          type: string
        reservation:
          $ref: "#/components/schemas/Reservation"
          description: Resources reserved for it
        run_left:
          description: Time left until its time limit
          type: string
        sooner:
          description: Suggestions for starting sooner, as sentences
          items:
            type: string
          type:
            - array
            - "null"
        task:
          $ref: "#/components/schemas/Task"
      required:
        - task
        - code
        - message
        - ahead
      type: object
    Failures:
      additionalProperties: false
      properties:
        cancelled:
          format: int64
          type: integer
        expired:
          format: int64
          type: integer
        failed:
          format: int64
          type: integer
        recovered:
          description: Their rerun has succeeded
          format: int64
          type: integer
        rerunning:
          description: Their rerun has not ended yet
          format: int64
          type: integer
      required:
        - recovered
        - rerunning
        - failed
        - expired
        - cancelled
      type: object
    Fault:
      additionalProperties: false
      properties:
        message:
          type: string
        where:
          examples:
            - body.members
          type: string
      required:
        - where
        - message
      type: object
    Forecast:
      additionalProperties: false
      properties:
        basis:
          description: "Data behind the forecast: task_model, task, tenant_request, tenant, everyone_request, everyone, estimate, as_long_again or none. Later versions may add values"
          examples:
            - task
          type: string
        p50:
          description: Median run time
          examples:
            - 40m
          type: string
        p90:
          description: 90th percentile of the run time
          examples:
            - 2h
          type: string
        samples:
          description: Number of ended tasks behind the forecast
          format: int64
          type: integer
      required:
        - p50
        - p90
        - basis
        - samples
      type: object
    GPU:
      additionalProperties: false
      properties:
        capabilities:
          $ref: "#/components/schemas/GPUCapabilities"
        driver:
          $ref: "#/components/schemas/Verdict"
          description: Cordon or drain by the driver; only the driver lifts it, unless it is a precaution
        faults:
          description: Application errors (XIDs) that the hardware reported
          format: int64
          type: integer
        gpu:
          description: Number in this installation
          format: int64
          type: integer
        health:
          description: Only a GPU that is ok gets new tasks; the tasks of a draining GPU are requeued
          enum:
            - ok
            - suspect
            - cordoned
            - draining
            - drained
            - broken
            - unreachable
          type: string
        health_by:
          description: Operator or driver that set the health; absent if gpupool did, or if it is ok
          examples:
            - driver nvidia
          type: string
        health_since:
          format: date-time
          type: string
        holders:
          items:
            $ref: "#/components/schemas/Holding"
          type: array
        host:
          type: string
        id:
          description: UUID
          type: string
        kept:
          $ref: "#/components/schemas/Kept"
          description: What it is kept for; also while models use it within their floor, or have lent it
        last_fault:
          $ref: "#/components/schemas/GPUFault"
        memory_mib:
          format: int64
          type: integer
        mend:
          description: Command that fixes it once it is empty; it then returns to service automatically
          examples:
            - nvidia-smi --gpu-reset -i 3
          type: string
        milli:
          description: Thousandths of its compute that are held
          format: int64
          type: integer
        mode:
          enum:
            - free
            - whole
            - mig
            - shared
          type: string
        model:
          examples:
            - H100-80GB
          type: string
        operator:
          $ref: "#/components/schemas/Verdict"
          description: Cordon or drain by an operator; only an operator lifts it
        pool:
          type: string
        reclaimable:
          description: Models use it above their floor, until any task wants it
          type: boolean
        replica:
          description: It is one of several time-sliced replicas of a physical GPU, as a Kubernetes device plugin offers them
          type: boolean
        state:
          description: Kept is empty, but not free for every task. Lent is borrowed from the models' floor
          enum:
            - free
            - kept
            - allocated
            - lent
            - reclaimable
            - unusable
          type: string
        taken:
          description: Indices of the allocated MIG memory slices; all of them if the whole GPU is allocated
          items:
            format: int64
            type: integer
          type: array
        units:
          description: Number of MIG memory slices of the GPU; 0 without MIG
          format: int64
          type: integer
        warning:
          description: The precaution that an operator has overruled
          type: string
        why:
          description: Reason for a health other than ok
          type: string
      required:
        - gpu
        - id
        - model
        - host
        - pool
        - health
        - mode
        - units
        - taken
        - milli
        - memory_mib
        - holders
        - capabilities
      type: object
    GPUCapabilities:
      additionalProperties: false
      properties:
        checkpoint:
          $ref: "#/components/schemas/Capability"
          description: Its tasks can be parked
        memory_query:
          $ref: "#/components/schemas/Capability"
          description: The driver reports its memory
        mig_change:
          $ref: "#/components/schemas/Capability"
          description: gpupool can turn MIG on and off as tasks need it
        mig_instances:
          description: Profiles of the existing instances, if the GPU is limited to those
          items:
            type: string
          type:
            - array
            - "null"
        mig_mode:
          description: Current MIG mode; none if the GPU has no MIG
          enum:
            - "on"
            - "off"
            - none
          type: string
        mps:
          $ref: "#/components/schemas/Capability"
          description: Shares of it are limited by MPS instead of time-sliced
        multi_gpu:
          $ref: "#/components/schemas/Capability"
          description: It can be one of several GPUs of a task
        nvlink:
          $ref: "#/components/schemas/Capability"
          description: It has NVLink peers
        nvlink_peers:
          description: Numbers of the other GPUs in its NVLink domain
          items:
            format: int64
            type: integer
          type:
            - array
            - "null"
        process_query:
          $ref: "#/components/schemas/Capability"
          description: The driver reports its processes
        utilization:
          $ref: "#/components/schemas/Capability"
          description: The driver reports its compute utilization, by which idle tasks are found
        whole:
          $ref: "#/components/schemas/Capability"
          description: It serves a request for a whole GPU; if it is fixed in MIG mode, with its largest instance
      required:
        - mig_mode
        - mig_change
        - whole
        - multi_gpu
        - mps
        - checkpoint
        - memory_query
        - process_query
        - utilization
        - nvlink
      type: object
    GPUFault:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        code:
          examples:
            - XID 31
          type: string
        gpu:
          format: int64
          type: integer
        task:
          description: Absent when it is not known, or belongs to another tenant
          format: int64
          minimum: 0
          type: integer
        what:
          examples:
            - GPU memory page fault
          type: string
      required:
        - at
        - gpu
        - code
      type: object
    GPUNames:
      additionalProperties: false
      properties:
        gpus:
          description: Numbers or UUIDs
          items:
            type: string
          maxItems: 100000
          minItems: 1
          type: array
        reason:
          description: Shown with the GPUs, and to the owners of their tasks
          examples:
            - new cable
          maxLength: 512
          type:
            - string
            - "null"
      required:
        - gpus
      type: object
    GPUReason:
      additionalProperties: false
      properties:
        reason:
          description: Shown with the GPU, and to the owners of its tasks
          examples:
            - new cable
          maxLength: 512
          type:
            - string
            - "null"
      type: object
    Held:
      additionalProperties: false
      properties:
        epoch:
          description: Epoch at which the lease was granted; a task finds it in GPUPOOL_EPOCH
          format: int32
          maximum: 2147483647
          minimum: 1
          type: integer
        id:
          format: int64
          maximum: 9007199254740992
          minimum: 1
          type: integer
        load:
          description: Utilisation, 0 to 1. If reported at least once a minute it overrides the measured value; 0 means idle
          examples:
            - 0.4
          format: double
          maximum: 1
          minimum: 0
          type:
            - number
            - "null"
      required:
        - id
        - epoch
      type: object
    Holding:
      additionalProperties: false
      properties:
        idle_since:
          description: Since when the task has not used its GPUs
          format: date-time
          type: string
        interruption:
          $ref: "#/components/schemas/Interruption"
          description: The booking that preempts the task unless it ends sooner
        name:
          type: string
        phase:
          type: string
        runs_until:
          description: When the task reaches its time limit
          format: date-time
          type: string
        slice:
          $ref: "#/components/schemas/Slice"
        started:
          description: Start of the task's latest run. Another tenant's times are shown only to local users, unless queue.private is set
          format: date-time
          type: string
        task:
          description: Absent when it belongs to another tenant
          format: int64
          minimum: 0
          type: integer
        tenant:
          description: Another tenant is named only to local users of the server's machine, and only if it is one of them or the tenant models
          type: string
      required:
        - phase
        - slice
      type: object
    Host:
      additionalProperties: false
      properties:
        cpus:
          format: double
          type: number
        driver:
          description: Driver that manages it
          type: string
        free_cpus:
          format: double
          type: number
        free_gpus:
          description: Schedulable GPUs that are neither allocated nor kept
          format: int64
          type: integer
        free_memory_mib:
          format: int64
          type: integer
        gpus:
          description: Numbers of its GPUs
          items:
            format: int64
            type: integer
          type: array
        kept_gpus:
          description: Empty GPUs that are now kept for models, a booking or a queued task
          format: int64
          type: integer
        labels:
          additionalProperties:
            type: string
          type: object
        memory_mib:
          format: int64
          type: integer
        name:
          type: string
        pool:
          type: string
        up:
          type: boolean
      required:
        - name
        - driver
        - pool
        - up
        - cpus
        - free_cpus
        - memory_mib
        - free_memory_mib
        - gpus
        - free_gpus
      type: object
    IDRange:
      additionalProperties: false
      properties:
        first:
          format: int64
          maximum: 9007199254740992
          minimum: 1
          type: integer
        last:
          description: "Default: first. Unfinished tasks within a range are skipped, as are those that the caller cannot see. A range with the tasks of several tenants is refused."
          format: int64
          maximum: 9007199254740992
          minimum: 0
          type:
            - integer
            - "null"
      required:
        - first
      type: object
    Interruption:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        maintenance:
          description: The booking has all GPUs of the pool
          type: boolean
      required:
        - at
      type: object
    Judged:
      additionalProperties: false
      properties:
        compute:
          description: Recent p95 compute utilisation, 0 to 1
          format: double
          type: number
        kind:
          description: idle, light, steady or hot. Later versions may add values
          examples:
            - idle
          type: string
        memory_mib:
          description: GPU memory in use; absent if none or unknown
          format: int64
          type: integer
        since:
          format: date-time
          type: string
        text:
          description: Human-readable description
          examples:
            - uses its GPUs
          type: string
      required:
        - kind
        - since
        - text
      type: object
    Kept:
      additionalProperties: false
      properties:
        for:
          enum:
            - models
            - booking
            - task
            - parked
            - reserve
          type: string
        from:
          description: The start of a booking that has not begun. Tasks that end by then may use the GPU
          format: date-time
          type: string
        lendable:
          description: Tasks that agreed to be preempted may borrow it now
          type: boolean
        text:
          description: The same in words, with the names that the caller may see
          examples:
            - models (chat, coder)
          type: string
        until:
          description: The end of the booking, the expected start of the task, the end of the parked task's claim, or the end of the floor unless its models get requests
          format: date-time
          type: string
      required:
        - for
        - text
      type: object
    KeyUsage:
      additionalProperties: false
      properties:
        cached_tokens:
          description: The part of prompt_tokens that engines reported as read from their prefix caches
          format: int64
          type: integer
        completion_tokens:
          format: int64
          type: integer
        failed:
          format: int64
          type: integer
        good:
          description: Requests that were answered in full within the SLOs, with no gap over 1 s
          format: int64
          type: integer
        judged:
          description: Number of requests evaluated against the SLOs. Streamed requests and server-side failures count, unless the client disconnected
          format: int64
          type: integer
        key:
          description: ID of the API token, or of the user if authenticated without one; empty for usage recorded before per-key accounting
          type: string
        key_name:
          type: string
        model:
          description: Model name, with the suffix (removed) if the model was deleted
          type: string
        prompt_tokens:
          format: int64
          type: integer
        requests:
          format: int64
          type: integer
        tenant:
          type: string
      required:
        - key
        - model
        - tenant
        - requests
        - failed
        - prompt_tokens
        - completion_tokens
      type: object
    Lease:
      additionalProperties: false
      properties:
        borrowed:
          description: Whose GPUs it borrows, and when it may be preempted
          type: string
        devices:
          description: Values for CUDA_VISIBLE_DEVICES, for all members
          items:
            type: string
          type: array
        enforcement:
          description: "Isolation: whole GPUs, MIG, MPS or time-slicing; absent while it holds no GPU"
          enum:
            - exclusive
            - hard
            - memory-capped
            - soft
          type: string
        epoch:
          description: Fencing token to pass when renewing or releasing; it changes if the lease was revoked and granted again
          format: int32
          minimum: 0
          type: integer
        expires:
          description: When it expires unless it is renewed
          format: date-time
          type: string
        first:
          description: "For a lease with optional members: ID of the lease that has the required ones"
          format: int64
          minimum: 0
          type: integer
        gives_back:
          description: The client releases the lease when it is preempted
          type: boolean
        id:
          description: ID of the task that holds the lease
          format: int64
          minimum: 0
          type: integer
        members:
          items:
            $ref: "#/components/schemas/Member"
          type:
            - array
            - "null"
        name:
          type: string
        pool:
          type: string
        reason:
          $ref: "#/components/schemas/Reason"
        recalled:
          description: "The lease is being preempted (see reason): it cannot be renewed and is revoked when it expires"
          type: boolean
        request:
          type: string
        state:
          description: queued or starting until it is granted, then running
          enum:
            - queued
            - starting
            - running
            - yielding
            - parked
            - succeeded
            - failed
            - cancelled
            - expired
          type: string
        tenant:
          type: string
      required:
        - id
        - tenant
        - pool
        - request
        - state
        - reason
        - epoch
        - devices
      type: object
    LeaseSpec:
      additionalProperties: false
      properties:
        class:
          description: As for a task
          enum:
            - training
            - inference
            - interactive
            - null
          type:
            - string
            - "null"
        cpus:
          description: As for a task
          format: double
          minimum: 0
          type:
            - number
            - "null"
        gives_back:
          description: The client releases the lease when it is preempted, so it may use borrowed GPUs
          type:
            - boolean
            - "null"
        gpu_memory:
          description: As for a task
          maxLength: 32
          pattern: ^(0|[0-9]{1,6}(\.[0-9]{1,3})? ?([KMGT]i?B?|B))?$
          patternDescription: a number and a unit, such as 512MiB, 20GiB or 80GB
          type:
            - string
            - "null"
        gpus:
          description: As for a task
          examples:
            - 1/7
          maxLength: 256
          pattern: ^((0|(([1-9]|[1-5][0-9]|6[0-4])(x|\.\.([1-9]|[1-5][0-9]|6[0-4]))?|0?\.[0-9]{0,5}[1-9]0{0,3}|1/[2-9]|2/[3-9]|3/[4-9]|4/[5-9]|5/[6-9]|6/[7-9]|7/[89]|8/9|[1-9]/[1-9][0-9]{1,2}|1[0-5]/1[6-9]|1[0-9]/[2-9][0-9]|[1-9][0-9]/[1-9][0-9]{2}|[1-7]g\.[0-9]{1,3}gb([+-][a-z0-9.+-]+)?|([1-9][0-9]{0,5}(\.[0-9]{1,3})?|0\.[0-9]{0,2}[1-9]) ?[KMGT]i?B?))(:[A-Za-z0-9][A-Za-z0-9._+-]*(\|[A-Za-z0-9][A-Za-z0-9._+-]*)*)?)?$
          patternDescription: a count (2), a fraction (0.3, 1/7), a profile (3g.40gb) or a memory size (20GiB), optionally with a model (2:H100-80GB)
          type:
            - string
            - "null"
        grace:
          description: Time allowed for releasing a preempted lease; renew more often than this to learn of a preemption. Defaults to lease_ttl
          examples:
            - 2m
          maxLength: 32
          pattern: ^([1-9][0-9]{0,4}(s|m|h))?$
          patternDescription: a duration of 1s or more, such as 30s, 10m or 1h
          type:
            - string
            - "null"
        isolation:
          description: As for a task
          enum:
            - mig
            - shared
            - any
            - null
          type:
            - string
            - "null"
        labels:
          additionalProperties:
            type: string
          description: As for a task
          maxProperties: 32
          type:
            - object
            - "null"
        lease_ttl:
          description: "The lease expires unless it is renewed within this time; default: 1m"
          examples:
            - 1m
          maxLength: 32
          pattern: ^([1-9][0-9]{0,4}(s|m|h))?$
          patternDescription: a duration of 1s or more, such as 30s, 10m or 1h
          type:
            - string
            - "null"
        max_members:
          description: Maximum number of members. Each member beyond the required number is a separate lease with the next ID, granted when capacity allows and preempted individually. Such a lease is requeued if it is released after a preemption
          format: int64
          maximum: 16384
          minimum: 0
          type:
            - integer
            - "null"
        members:
          description: As for a task
          format: int64
          maximum: 16384
          minimum: 0
          type:
            - integer
            - "null"
        memory:
          description: As for a task
          maxLength: 32
          pattern: ^(0|[0-9]{1,6}(\.[0-9]{1,3})? ?([KMGT]i?B?|B))?$
          patternDescription: a number and a unit, such as 512MiB, 20GiB or 80GB
          type:
            - string
            - "null"
        name:
          description: Display name; need not be unique
          maxLength: 256
          type:
            - string
            - "null"
        no_share:
          description: As for a task
          type:
            - boolean
            - "null"
        pool:
          description: As for a task
          maxLength: 128
          type:
            - string
            - "null"
        priority:
          description: As for a task
          enum:
            - high
            - normal
            - low
            - null
          type:
            - string
            - "null"
        tenant:
          description: As for a task
          maxLength: 128
          type:
            - string
            - "null"
        ttl:
          description: Queue TTL, as for a task
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|none)?$
          patternDescription: a duration such as 30s, 1h30m or 2d, or none
          type:
            - string
            - "null"
      type: object
    Loan:
      additionalProperties: false
      properties:
        borrower:
          description: The borrowing pool
          type: string
        called:
          description: Number of loans that were reclaimed
          format: int64
          type: integer
        gpu_hours:
          description: Total GPU hours lent
          format: double
          type: number
        gpus:
          description: GPUs currently lent
          format: double
          type: number
        loans:
          description: Number of loans
          format: int64
          type: integer
        longest_s:
          description: Longest time to reclaim a loan, in seconds
          format: double
          type: number
        mean_s:
          description: Mean time to reclaim a loan, in seconds
          format: double
          type: number
      required:
        - borrower
        - gpus
        - gpu_hours
        - loans
        - called
        - longest_s
        - mean_s
      type: object
    Map:
      additionalProperties: false
      properties:
        gpus:
          description: Indexed by GPU number
          items:
            $ref: "#/components/schemas/MapGPU"
          type: array
        hosts:
          description: Indexed by host number
          items:
            $ref: "#/components/schemas/MapHost"
          type: array
        models:
          items:
            $ref: "#/components/schemas/MapModel"
          type: array
        pools:
          items:
            type: string
          type: array
        seq:
          description: "Event sequence number: the map includes all events up to it, and possibly later ones"
          format: int64
          minimum: 0
          type: integer
        tenants:
          description: Tenants with allocations that the caller may see
          items:
            type: string
          type: array
      required:
        - seq
        - pools
        - tenants
        - models
        - hosts
        - gpus
      type: object
    MapGPU:
      additionalProperties: false
      properties:
        health:
          description: suspect, cordoned, draining, drained, broken or unreachable; absent when it is ok
          type: string
        host:
          description: Host number; -1 if this GPU was removed
          format: int64
          type: integer
        kept:
          $ref: "#/components/schemas/Kept"
          description: What it is kept for; also while models use it within their floor, or have lent it
        model:
          format: int64
          type: integer
        reclaimable:
          description: Models use it above their floor, until any task wants it
          type: boolean
        slices:
          description: "One array per slice: task (0 = another tenant's), epoch, member, tenant (-1 = another), mode (0 whole, 1 mig, 2 shared), first memory slice, memory slices, thousandths of the GPU's compute, utilisation in percent (-1 = unknown)"
          items:
            items:
              format: int64
              type: integer
            type:
              - array
              - "null"
          type: array
        state:
          description: Kept is empty, but not free for every task. Lent is borrowed from the models' floor
          enum:
            - free
            - kept
            - allocated
            - lent
            - reclaimable
            - unusable
          type: string
      required:
        - host
        - model
        - slices
      type: object
    MapHost:
      additionalProperties: false
      properties:
        name:
          type: string
        pool:
          format: int64
          type: integer
        up:
          type: boolean
      required:
        - name
        - pool
        - up
      type: object
    MapModel:
      additionalProperties: false
      properties:
        memory_mib:
          format: int64
          type: integer
        name:
          examples:
            - H100-80GB
          type: string
        profiles:
          items:
            $ref: "#/components/schemas/MapProfile"
          type: array
        units:
          description: MIG memory slices of the GPU; 0 without MIG
          format: int64
          type: integer
      required:
        - name
        - units
        - memory_mib
        - profiles
      type: object
    MapProfile:
      additionalProperties: false
      properties:
        name:
          examples:
            - 1g.10gb
          type: string
        units:
          description: Memory slices that the profile occupies
          format: int64
          type: integer
      required:
        - name
        - units
      type: object
    Measured:
      additionalProperties: false
      properties:
        ended:
          description: Number of tasks that ended, excluding cancelled tasks
          format: int64
          type: integer
        failed:
          description: Number of tasks that failed or expired
          format: int64
          type: integer
        wait_mean_s:
          description: Mean seconds that the tasks counted in waits were queued within the period
          format: double
          type: number
        waits:
          description: Tasks that were placed, or still queued at the end
          format: int64
          type: integer
      required:
        - waits
        - wait_mean_s
        - ended
        - failed
      type: object
    Member:
      additionalProperties: false
      properties:
        enforcement:
          description: Isolation of this member; see the task's enforcement
          enum:
            - exclusive
            - hard
            - memory-capped
            - soft
          type: string
        exit:
          $ref: "#/components/schemas/Exit"
        host:
          type: string
        member:
          format: int64
          type: integer
        phase:
          description: carving, ready, starting, running, stopping, ended, freeing or freed
          type: string
        slices:
          items:
            $ref: "#/components/schemas/Slice"
          type: array
      required:
        - member
        - host
        - phase
        - slices
      type: object
    Model:
      additionalProperties: false
      properties:
        alias_of:
          description: "For the entry of an alias: the model that it names"
          type: string
        aliases:
          description: Other names for the model
          items:
            type: string
          type:
            - array
            - "null"
        base:
          description: "For a LoRA adapter: its base model"
          type: string
        cache:
          $ref: "#/components/schemas/ModelCache"
          description: KV cache and prefix cache statistics; absent unless the engines report them, as vLLM and SGLang do
        choices:
          description: "For a selector: where its requests went since the server started; a tenant sees only its own"
          items:
            $ref: "#/components/schemas/TargetCount"
          type:
            - array
            - "null"
        context_length:
          description: In tokens, if known
          format: int64
          type: integer
        copies:
          description: Its replicas
          items:
            $ref: "#/components/schemas/ModelCopy"
          type: array
        created:
          description: When it was added, in seconds since 1970
          format: int64
          type: integer
        definition:
          $ref: "#/components/schemas/ModelSpec"
          description: What its owner said, without a change that has failed; an update starts from this. For operators and admins, and not in lists
        download:
          $ref: "#/components/schemas/DownloadProgress"
          description: Present while the server downloads its source
        failing:
          description: It is not awake because its last start or the preparation of its files has failed, or it is remote and its last request has
          type: boolean
        fit:
          $ref: "#/components/schemas/ModelFit"
          description: Expected memory needs of the model, and which models can share a GPU with it. Returned only to operators and admins, and not in lists
        fixed:
          description: It is defined in the configuration file, and changed there
          type: boolean
        history:
          description: Its last revisions, oldest first; for operators and admins, and not in lists
          items:
            $ref: "#/components/schemas/ModelHistoryEntry"
          type:
            - array
            - "null"
        id:
          type: string
        jobs_in_the_way:
          description: Set if it is in use, and has no engine because jobs hold the GPUs. It says until when, and names no job
          type: string
        kind:
          description: chat, completion, embedding, reranking or transcription; absent if unknown
          examples:
            - chat
          type: string
        loading:
          description: A load is under way; it ends when the model is awake or has failed
          type: boolean
        object:
          enum:
            - model
          type: string
        owned_by:
          type: string
        pause_check:
          description: Whether its answers survive a sleep with requests in flight; the worst result among its engines. Absent if they cannot pause, or none has run
          enum:
            - failed
            - pending
            - unchecked
            - passed
          type: string
        problem:
          description: Why its entry in the configuration file is not in effect; for operators and admins
          type: string
        reason:
          description: Why it is not awake, unless it simply has no requests; or why it runs partly on the CPU
          type: string
        remote:
          description: A server elsewhere answers for it, so it is always awake
          type: boolean
        revision:
          $ref: "#/components/schemas/ModelRevision"
          description: The state of its latest change, until that has replaced all engines; for operators and admins
        running:
          description: Requests in flight
          format: int64
          type: integer
        runs_as:
          description: Unix user of its engines; for operators and admins
          type: string
        spec:
          $ref: "#/components/schemas/ModelSpec"
          description: Its definition; for operators and admins
        split:
          additionalProperties:
            format: int64
            type: integer
          description: "For a selector: the shares, in percent, of those models of its split that the caller may use"
          type: object
        stage:
          description: How far it is on its way to being awake; absent if it is not on its way, or something is wrong
          enum:
            - preparing_files
            - waiting_for_gpus
            - making_room
            - starting
            - waking
            - reloading_weights
          type: string
        state:
          description: "awake: serving. asleep: in host memory. cold: an engine has to start first"
          enum:
            - awake
            - asleep
            - cold
          type: string
        takes_salt:
          description: It keeps apart the cached prompts of another gpupool's callers, by their cache_salt
          type: boolean
        targets:
          description: "For a selector: the targets that the caller may use, best first. It has the state of the readiest, and the kind and context of the first"
          items:
            type: string
          type:
            - array
            - "null"
        transitions:
          description: What its engines did lately, and why, oldest first; not in lists
          items:
            $ref: "#/components/schemas/ModelTransition"
          type:
            - array
            - "null"
        unlisted:
          description: It is left out of the model list that clients see
          type: boolean
        unloading:
          description: Engines that were unloaded or replaced have not stopped yet
          type: boolean
        usage:
          description: Request and token counts per tenant since the model was added; a tenant sees only its own
          items:
            $ref: "#/components/schemas/ModelUsage"
          type:
            - array
            - "null"
        waiting:
          description: Requests that wait for an engine
          format: int64
          type: integer
      required:
        - id
        - object
        - created
        - owned_by
        - state
        - copies
        - waiting
        - running
      type: object
    ModelActivity:
      additionalProperties: false
      properties:
        by_model:
          additionalProperties:
            $ref: "#/components/schemas/RequestSummary"
          description: The same for each model and selector
          type: object
        gpus:
          description: Changes of the GPUs needed and held, for up to 24 hours, oldest first
          items:
            $ref: "#/components/schemas/ModelGPUCount"
          type:
            - array
            - "null"
        incomplete:
          description: What these summaries lack of the period; absent if they cover it
          type: string
        latest:
          additionalProperties:
            $ref: "#/components/schemas/RequestSummary"
          description: Of each model's and selector's listed requests, whatever their age
          type: object
        matching:
          description: Requests that match the filters, also those that are not listed
          format: int64
          type: integer
        now:
          format: date-time
          type: string
        requests:
          description: Recent requests, up to 50 per model and selector and 50 refusals, newest first; a tenant sees only its own
          items:
            $ref: "#/components/schemas/ModelRequest"
          type:
            - array
            - "null"
        spans:
          items:
            $ref: "#/components/schemas/ModelSpan"
          type:
            - array
            - "null"
        total:
          $ref: "#/components/schemas/RequestSummary"
          description: Of all requests that ended in the period, also those that are not listed
        unsearched:
          description: Which requests the filters were not applied to
          type: string
      required:
        - now
        - matching
        - unsearched
        - total
      type: object
    ModelCache:
      additionalProperties: false
      properties:
        kv_use:
          description: Share of the fullest replica's KV cache that running requests hold, from 0 to 1
          format: double
          type: number
        prefix_hits:
          description: Prefix cache hit rate of the model's current engines, as a fraction of prompt tokens from 0 to 1
          format: double
          type: number
      required:
        - kv_use
        - prefix_hits
      type: object
    ModelContextAdvice:
      additionalProperties: false
      properties:
        models:
          items:
            $ref: "#/components/schemas/ModelShorterContext"
          type: array
        needed_gpus:
          description: Estimate of the GPUs that are needed with the present contexts
          format: double
          type: number
        needed_gpus_if_shorter:
          description: The same estimate, once all of these models have their shorter contexts
          format: double
          type: number
        pool:
          type: string
      required:
        - pool
        - needed_gpus
        - needed_gpus_if_shorter
        - models
      type: object
    ModelCopy:
      additionalProperties: false
      properties:
        changes:
          description: The state that it is changing to
          type: string
        host:
          type: string
        resident:
          description: Whether it has its GPUs to itself, because its model's load keeps a replica busy
          type: boolean
        start_s:
          description: "While it starts: seconds that a start is expected to take"
          format: double
          type: number
        starting_s:
          description: "While it starts: seconds so far"
          format: double
          type: number
        state:
          enum:
            - awake
            - asleep
            - cold
          type: string
        task:
          description: ID of the worker task that runs this replica
          format: int64
          minimum: 0
          type: integer
        version:
          description: Version of the inference engine, if it reports one
          type: string
        why:
          type: string
      required:
        - task
        - host
        - state
      type: object
    ModelEngine:
      additionalProperties: false
      properties:
        asleep_mib:
          description: GPU memory that it keeps asleep
          format: int64
          type: integer
        assumed_switch_s:
          description: Seconds of a sleep plus a wake that plans assume for its size, from vLLM's published times
          format: double
          type: number
        awake_mib:
          description: GPU memory that it takes awake
          format: int64
          type: integer
        changes:
          description: The state that it is changing to
          type: string
        device:
          description: Index of its first GPU among the worker's devices
          format: int64
          type: integer
        device_mib:
          description: Memory on each of its devices, if their capacities differ; gpu_mib is then the mean
          items:
            format: int64
            type: integer
          type:
            - array
            - "null"
        devices:
          description: Number of its GPUs; absent means all of the worker's
          format: int64
          type: integer
        displaces:
          description: Models that would be evicted from the GPU to wake this engine
          items:
            type: string
          type:
            - array
            - "null"
        gpu_mib:
          description: GPU memory currently reserved for the engine
          format: int64
          type: integer
        host_mib:
          description: Host memory reserved for the engine
          format: int64
          type: integer
        kv_tokens:
          description: Size of its KV cache, if gpupool set it
          format: int64
          type: integer
        model:
          description: Empty if the caller may not use the model
          type: string
        offload_mib:
          description: Host memory assigned to the engine for a prefix cache that is kept while it sleeps
          format: int64
          type: integer
        on_disk:
          description: It sleeps without a copy of its weights in host memory
          type: boolean
        pauses:
          description: It can sleep with requests in flight
          type: boolean
        reload_s:
          description: Seconds that a wake from disk takes, as measured or else estimated; absent if its weights cannot rest on disk
          format: double
          type: number
        removed:
          description: Its model has been removed, and it stops when its requests have finished
          type: boolean
        sleep_s:
          description: Seconds that a sleep takes, as measured or else estimated
          format: double
          type: number
        start_s:
          description: Seconds that a cold start takes, as measured or else estimated
          format: double
          type: number
        state:
          enum:
            - awake
            - asleep
            - cold
          type: string
        switch_s:
          description: "For a sleeping engine: expected seconds until it could serve a request that arrived now"
          format: double
          type: number
        wake_s:
          description: Seconds that the engine takes to wake, as measured or else estimated
          format: double
          type: number
        weights_mib:
          description: Size of the weights that such a wake reads
          format: int64
          type: integer
      required:
        - model
        - state
        - gpu_mib
        - host_mib
      type: object
    ModelExport:
      additionalProperties: false
      properties:
        models:
          items:
            $ref: "#/components/schemas/ModelSpec"
          type: array
        warnings:
          description: What a server needs beside these definitions, such as the secrets that were left out
          items:
            type: string
          type:
            - array
            - "null"
      required:
        - models
      type: object
    ModelFileUse:
      additionalProperties: false
      properties:
        model:
          type: string
        needed:
          description: It is served, is about to be, or comes back if a change fails. Otherwise only an undo would use it
          type: boolean
        paths:
          description: Its files and directories in caches, with symbolic links resolved as well
          items:
            type: string
          type:
            - array
            - "null"
        repos:
          description: Words that may be IDs on the hub, of which it may read any file
          items:
            type: string
          type:
            - array
            - "null"
        revision:
          format: int64
          type: integer
      required:
        - model
        - revision
        - needed
      type: object
    ModelFileUses:
      additionalProperties: false
      properties:
        items:
          items:
            $ref: "#/components/schemas/ModelFileUse"
          type: array
      required:
        - items
      type: object
    ModelFit:
      additionalProperties: false
      properties:
        asleep_mib:
          description: Memory that the model keeps on each GPU while asleep
          format: int64
          type: integer
        awake_mib:
          description: Memory needed per GPU while the model is awake and other models compete for the GPU's memory
          format: int64
          type: integer
        beside:
          description: Models that each fit on one GPU together with this model while both are awake
          items:
            type: string
          type:
            - array
            - "null"
        brief:
          description: The main point of summary, in a line
          type: string
        cannot_sleep:
          description: Why its engines are stopped instead of put to sleep, if a check of their sleep has failed
          type: string
        command:
          description: The command that the server has chosen for its source
          items:
            type: string
          type:
            - array
            - "null"
        context_advice:
          description: Lines that say which shorter context would let it be awake beside more models, and how to set that
          type: string
        engine:
          description: Kind of inference engine, as configured or as detected from the command
          type: string
        family:
          description: Models that share engines with it by reloading weights
          items:
            type: string
          type:
            - array
            - "null"
        host_mib:
          description: Host memory while asleep
          format: int64
          type: integer
        kv_mib:
          description: KV cache size per GPU when other models compete for the GPU's memory
          format: int64
          type: integer
        not_beside:
          description: Models that cannot be awake on the same GPU as this model, or whose size is unknown
          items:
            type: string
          type:
            - array
            - "null"
        summary:
          type: string
        warnings:
          items:
            type: string
          type:
            - array
            - "null"
        weights_mib:
          format: int64
          type: integer
      required:
        - engine
        - summary
      type: object
    ModelGPU:
      additionalProperties: false
      properties:
        booked_mib:
          description: GPU memory reserved for engines on the worker's fullest GPU
          format: int64
          type: integer
        capacity_mib:
          description: Memory per GPU that can be reserved for engines
          format: int64
          type: integer
        device_booked_mib:
          description: GPU memory reserved for engines on each of the worker's GPUs
          items:
            format: int64
            type: integer
          type:
            - array
            - "null"
        device_capacity_mib:
          description: Capacity of each device, if they differ; capacity_mib is then the least
          items:
            format: int64
            type: integer
          type:
            - array
            - "null"
        devices:
          description: IDs of its GPUs. Memory figures are for each of them
          items:
            type: string
          type: array
        engines:
          items:
            $ref: "#/components/schemas/ModelEngine"
          type: array
        host:
          type: string
        host_booked_mib:
          description: Host memory reserved for the engines of all workers on the host
          format: int64
          type: integer
        host_capacity_mib:
          description: Host memory that can be reserved for engines, shared by all workers on the host
          format: int64
          type: integer
        task:
          description: ID of the worker, the task that holds these GPUs and runs engines on them
          format: int64
          minimum: 0
          type: integer
      required:
        - task
        - host
        - devices
        - capacity_mib
        - booked_mib
        - host_capacity_mib
        - host_booked_mib
        - engines
      type: object
    ModelGPUCount:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        held_gpus:
          format: double
          type: number
        needed_gpus:
          format: double
          type: number
      required:
        - at
        - needed_gpus
        - held_gpus
      type: object
    ModelGone:
      additionalProperties: false
      properties:
        deleted:
          type: boolean
        id:
          type: string
        object:
          enum:
            - model
          type: string
      required:
        - id
        - object
        - deleted
      type: object
    ModelHistoryEntry:
      additionalProperties: false
      properties:
        cause:
          examples:
            - undo to 3
          type: string
        changed:
          description: The fields and files in which it differs from the entry before it
          items:
            type: string
          type:
            - array
            - "null"
        commit:
          description: The commit of its source on the hub
          type: string
        created:
          description: Absent if an earlier release stored it
          format: date-time
          type: string
        failure:
          type: string
        number:
          format: int64
          type: integer
        serving:
          description: New engines get this revision, and it has not failed
          type: boolean
        spec:
          $ref: "#/components/schemas/ModelSpec"
          description: What its owner said
        state:
          description: "started: an engine passed its health check. proven: one answered an inference"
          enum:
            - untried
            - started
            - proven
            - failed
          type: string
        use:
          description: "serving: it has worked, and answers the model's requests. next: new engines get it, but it has not worked yet"
          enum:
            - serving
            - next
          type: string
      required:
        - number
        - state
        - spec
      type: object
    ModelHost:
      additionalProperties: false
      properties:
        autoscaled:
          description: An autoscaler may add larger nodes, so no model is refused for its size
          type: boolean
        env:
          description: Hugging Face environment variables, such as HF_HOME, that engines inherit from the server
          items:
            type: string
          type:
            - array
            - "null"
        gpu_mib:
          description: Memory of the pool's largest GPU
          format: int64
          type: integer
        hostname:
          description: Hostname of the server, whose file system the engines use; absent if they run in containers or on other machines
          type: string
        pods:
          description: An engine with an image runs in a pod, and sees none of the server's files
          type: boolean
        programs:
          additionalProperties:
            type: string
          description: The engines in the server's PATH, by kind
          type: object
        takes_source_path:
          description: The server accepts source_path in a model
          type: boolean
        uid:
          description: ID of the Unix user that the engines would run as
          format: int64
          type: integer
        url:
          description: Where the server listens, for a caller on its Unix socket
          type: string
      required:
        - uid
      type: object
    ModelList:
      additionalProperties: false
      properties:
        context_advice:
          description: Shorter contexts that would save GPUs, for pools that lack them. Returned only to callers who see all tenants and set the Gpupool-View header to manage
          items:
            $ref: "#/components/schemas/ModelContextAdvice"
          type:
            - array
            - "null"
        data:
          items:
            $ref: "#/components/schemas/Model"
          type: array
        gpus:
          description: Memory capacity and reservations of each worker (a task that holds GPUs and runs engines on them)
          items:
            $ref: "#/components/schemas/ModelGPU"
          type:
            - array
            - "null"
        needs:
          description: GPUs needed and held, for each pool with models in use. Not returned to inference keys
          items:
            $ref: "#/components/schemas/ModelNeed"
          type:
            - array
            - "null"
        object:
          enum:
            - list
          type: string
        removed:
          description: Removed models that still finish requests. Returned only if the Gpupool-View header is manage, and never to inference keys
          items:
            $ref: "#/components/schemas/RemovedModel"
          type:
            - array
            - "null"
        warnings:
          description: Warnings about pools with too little host or GPU memory to keep their models asleep, so that some model swaps need a cold start. Returned only to operators and admins who set the Gpupool-View header to manage
          items:
            type: string
          type:
            - array
            - "null"
      required:
        - object
        - data
      type: object
    ModelNeed:
      additionalProperties: false
      properties:
        fits:
          description: Whether all models in use, and their minimum replicas, fit on held_gpus
          type: boolean
        good_as_held:
          description: Share of good requests in the last minutes, or a prediction if there were few
          format: double
          type: number
        good_if_needed:
          description: Predicted share of good requests on needed_gpus, apart from misses that GPUs cannot prevent
          format: double
          type: number
        held_because:
          description: Why held_gpus exceeds needed_gpus, as a clause for people to read
          type: string
        held_gpus:
          description: GPUs of their workers
          format: double
          type: number
        host_mib_instead:
          description: Memory of each host with which held_gpus would suffice, if more would do
          format: double
          type: number
        needed_gpus:
          description: Estimate of the fewest GPUs that keep the SLOs of the models in use, at their present load
          format: double
          type: number
        pool:
          type: string
      required:
        - pool
        - needed_gpus
        - held_gpus
        - good_if_needed
        - good_as_held
        - fits
      type: object
    ModelReport:
      additionalProperties: false
      properties:
        day:
          examples:
            - "2026-11-01"
          type: string
        days:
          items:
            $ref: "#/components/schemas/ModelSavings"
          type: array
        dedicated_gpu_hours:
          description: Estimated GPU hours if each model in use had dedicated GPUs
          format: double
          type: number
        good:
          description: Number of evaluated requests that met the SLOs
          format: int64
          type: integer
        good_share:
          description: SLO attainment (good divided by judged), from 0 to 1; absent if no request was evaluated
          format: double
          type: number
        held_gpu_hours:
          description: GPU hours allocated to the workers, the tasks that run inference engines
          format: double
          type: number
        hours:
          description: Wall-clock hours in which models were in use or held GPUs
          format: double
          type: number
        judged:
          description: Number of requests evaluated against the SLOs (streamed requests and server-side failures)
          format: int64
          type: integer
        kept_gpu_hours:
          description: GPU hours that the models' floor kept from other tasks without using them; they are not saved
          format: double
          type: number
        needed_gpu_hours:
          description: Estimated GPU hours that the SLOs needed
          format: double
          type: number
        static_gpu_hours:
          description: Estimated GPU hours if all models in use stayed awake, bin-packed onto GPUs by memory
          format: double
          type: number
        went_out:
          additionalProperties:
            $ref: "#/components/schemas/RemoteUsage"
          description: What remote models answered, by the went_out of the request log
          type: object
        why_out:
          description: The same as went_out, with its reasons in words
          items:
            $ref: "#/components/schemas/RemoteReason"
          type:
            - array
            - "null"
      required:
        - days
        - hours
        - held_gpu_hours
        - dedicated_gpu_hours
        - static_gpu_hours
        - judged
        - good
      type: object
    ModelRequest:
      additionalProperties: false
      properties:
        at:
          description: When it arrived
          format: date-time
          type: string
        cached_tokens:
          description: The part of prompt_tokens that the engine reported as read from its prefix cache
          format: int64
          type: integer
        cause:
          description: Why it was refused or failed. It quotes neither the request nor its engine
          type: string
        completion_tokens:
          format: int64
          type: integer
        id:
          description: The X-Request-Id of its response; absent if a release before 0.14.0 logged it
          type: string
        key:
          description: ID of the API token, or of the user if authenticated without one
          type: string
        key_name:
          type: string
        mistake:
          description: Its model rejected it through the client's fault, such as a prompt that is too long. Usage does not count it as failed
          type: boolean
        model:
          type: string
        paused_s:
          description: Seconds that its engine was swapped out during the answer
          format: double
          type: number
        prompt_tokens:
          format: int64
          type: integer
        queue_s:
          description: Seconds that it waited for a GPU, for memory or for its turn
          format: double
          type: number
        removed:
          description: Its model has been removed since, although another may have its name; not in the log
          type: boolean
        selector:
          description: The selector that the request named; model is then the one that it ended with
          type: string
        skipped:
          description: The selector's targets that were passed over or failed it
          items:
            $ref: "#/components/schemas/ModelSkip"
          type:
            - array
            - "null"
        split:
          description: Its model got it by a share of the selector's split
          type: boolean
        start_s:
          description: Seconds that it waited for its engine's cold start
          format: double
          type: number
        status:
          description: ok, left (the client disconnected), or the code of its error
          type: string
        tenant:
          type: string
        tenant_created:
          description: When its tenant was created, which tells that from a removed one of the same name
          format: date-time
          type: string
        total_s:
          format: double
          type: number
        ttft_s:
          description: Time to first token in seconds, including queue_s, start_s and wake_s; 0 unless the response was streamed
          format: double
          type: number
        verdict:
          description: Whether the request met the model's SLOs; set only for streamed requests and server-side failures
          enum:
            - good
            - bad
          type: string
        wake_s:
          description: Seconds that it waited for its engine to wake
          format: double
          type: number
        went_out:
          description: "Why a remote model got it: as requested, or because a selector's better target was cold, full or failing"
          enum:
            - requested
            - cold
            - full
            - failing
          type: string
        why_target:
          description: Why its selector did not simply use the first target, in words; not in the log
          type: string
      required:
        - at
        - model
        - tenant
        - key
        - status
        - prompt_tokens
        - completion_tokens
        - queue_s
        - start_s
        - wake_s
        - ttft_s
        - paused_s
        - total_s
      type: object
    ModelRevision:
      additionalProperties: false
      properties:
        failure:
          description: The error of its engine or worker
          type: string
        previous:
          $ref: "#/components/schemas/ModelSpec"
          description: The last definition that worked
        state:
          description: "untried: the model has no engine to replace. failed: the last revision that worked serves instead"
          enum:
            - untried
            - rolling_out
            - failed
          type: string
        waits:
          description: Why the rollout waits, while the previous revision serves
          type: string
      required:
        - state
      type: object
    ModelSavings:
      additionalProperties: false
      properties:
        day:
          examples:
            - "2026-11-01"
          type: string
        dedicated_gpu_hours:
          description: Estimated GPU hours if each model in use had dedicated GPUs
          format: double
          type: number
        good:
          description: Number of evaluated requests that met the SLOs
          format: int64
          type: integer
        held_gpu_hours:
          description: GPU hours allocated to the workers, the tasks that run inference engines
          format: double
          type: number
        hours:
          description: Wall-clock hours in which models were in use or held GPUs
          format: double
          type: number
        judged:
          description: Number of requests evaluated against the SLOs (streamed requests and server-side failures)
          format: int64
          type: integer
        kept_gpu_hours:
          description: GPU hours that the models' floor kept from other tasks without using them; they are not saved
          format: double
          type: number
        needed_gpu_hours:
          description: Estimated GPU hours that the SLOs needed
          format: double
          type: number
        static_gpu_hours:
          description: Estimated GPU hours if all models in use stayed awake, bin-packed onto GPUs by memory
          format: double
          type: number
        went_out:
          additionalProperties:
            $ref: "#/components/schemas/RemoteUsage"
          description: What remote models answered, by the went_out of the request log
          type: object
      required:
        - hours
        - held_gpu_hours
        - dedicated_gpu_hours
        - static_gpu_hours
        - judged
        - good
      type: object
    ModelShorterContext:
      additionalProperties: false
      properties:
        command:
          description: Command line that sets the shorter context
          type: string
        context_length:
          description: Tokens that its engine accepts now
          format: int64
          type: integer
        edit:
          description: What to edit instead, if the configuration file or a script has the engine's flags
          type: string
        longest_request:
          description: "Tokens of the longest request: its prompt, plus its answer or its max_tokens if that is more"
          format: int64
          type: integer
        model:
          type: string
        period_s:
          description: Seconds since the first of those requests
          format: double
          type: number
        requests:
          description: Number of requests of which that is the longest
          format: int64
          type: integer
        shorter_context_length:
          description: Suggested context, which holds at least twice the longest request
          format: int64
          type: integer
      required:
        - model
        - context_length
        - shorter_context_length
        - longest_request
        - requests
        - period_s
      type: object
    ModelSkip:
      additionalProperties: false
      properties:
        model:
          description: As the selector names it
          type: string
        reason:
          description: A code; docs/selectors.md lists them
          examples:
            - slow
          type: string
        state:
          description: "For the reasons slow and queued: what the target was then"
          enum:
            - busy
            - asleep
            - cold
          type: string
      required:
        - model
        - reason
      type: object
    ModelSpan:
      additionalProperties: false
      properties:
        devices:
          description: IDs of its GPUs
          items:
            type: string
          type:
            - array
            - "null"
        from:
          format: date-time
          type: string
        model:
          description: Empty if the caller may not use the model
          type: string
        removed:
          description: Its model has been removed, although another may have its name
          type: boolean
        state:
          enum:
            - starting
            - waking
            - awake
            - asleep
          type: string
        to:
          description: When the engine left this state; absent if it is still in it
          format: date-time
          type: string
        why:
          description: Why the engine entered this state; for callers who see all tenants
          type: string
        why_ended:
          description: Why it then slept or stopped
          type: string
      required:
        - model
        - state
        - devices
        - from
      type: object
    ModelSpec:
      additionalProperties: false
      properties:
        adapter:
          description: "For a LoRA adapter: the absolute path of its PEFT directory or GGUF file"
          maxLength: 4096
          pattern: ^[^\x00]*$
          patternDescription: a string without a zero byte
          type:
            - string
            - "null"
        aliases:
          description: Other names for the model
          items:
            type: string
          maxItems: 100
          type:
            - array
            - "null"
        base:
          description: "For a LoRA adapter: the model whose engines load it"
          maxLength: 256
          type:
            - string
            - "null"
        command:
          description: Starts the engine, which must listen on 127.0.0.1 at $PORT. An adapter or a selector has none
          examples:
            - - vllm
              - serve
              - Qwen/Qwen2.5-7B-Instruct
              - --port
              - $PORT
          items:
            pattern: ^[^\x00]*$
            patternDescription: a string without a zero byte
            type: string
          maxItems: 4096
          type:
            - array
            - "null"
        context_length:
          description: "Context length to list for it; default: from its command, its files or its engine"
          format: int64
          maximum: 1000000000
          minimum: 0
          type:
            - integer
            - "null"
        copies:
          description: "Replicas that may be awake at a time; default: min_copies, or else 1"
          format: int64
          maximum: 1000
          minimum: 0
          type:
            - integer
            - "null"
        default_params:
          additionalProperties: {}
          description: Parameters for each JSON request that lacks them; a dot selects a nested key
          type:
            - object
            - "null"
        dir:
          description: "Working directory of the engine, an absolute path; default: a temporary one"
          maxLength: 4096
          pattern: ^[^\x00]*$
          patternDescription: a string without a zero byte
          type:
            - string
            - "null"
        engine:
          description: Kind of engine, which decides how it is sized and put to sleep; detected from the command by default
          enum:
            - vllm
            - sglang
            - llama.cpp
            - command
            - null
          type:
            - string
            - "null"
        env:
          description: Environment of the engine, KEY=VALUE
          items:
            pattern: ^[^=\x00]+=[^\x00]*$
            patternDescription: KEY=VALUE
            type: string
          maxItems: 4096
          type:
            - array
            - "null"
        first_token:
          description: TTFT SLO; default 10s
          examples:
            - 10s
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
        fp8:
          description: Quantise the weights to FP8 as they load (vLLM and SGLang). It changes outputs
          type:
            - boolean
            - "null"
        gpus:
          description: A count, a fraction, a MIG profile or an amount of memory; by default the engine is sized from the model's files and shares a GPU
          examples:
            - 20GiB
          maxLength: 256
          pattern: ^((0|(([1-9]|[1-5][0-9]|6[0-4])(x|\.\.([1-9]|[1-5][0-9]|6[0-4]))?|0?\.[0-9]{0,5}[1-9]0{0,3}|1/[2-9]|2/[3-9]|3/[4-9]|4/[5-9]|5/[6-9]|6/[7-9]|7/[89]|8/9|[1-9]/[1-9][0-9]{1,2}|1[0-5]/1[6-9]|1[0-9]/[2-9][0-9]|[1-9][0-9]/[1-9][0-9]{2}|[1-7]g\.[0-9]{1,3}gb([+-][a-z0-9.+-]+)?|([1-9][0-9]{0,5}(\.[0-9]{1,3})?|0\.[0-9]{0,2}[1-9]) ?[KMGT]i?B?))(:[A-Za-z0-9][A-Za-z0-9._+-]*(\|[A-Za-z0-9][A-Za-z0-9._+-]*)*)?)?$
          patternDescription: a count (2), a fraction (0.3, 1/7), a profile (3g.40gb) or a memory size (20GiB), optionally with a model (2:H100-80GB)
          type:
            - string
            - "null"
        health:
          description: Path that returns 200 once the engine is ready, or none to wait only for its port; default /health
          examples:
            - /health
          maxLength: 1024
          type:
            - string
            - "null"
        image:
          description: Container image of the engine. If the server runs outside its Kubernetes cluster, it must contain gpupool at the same path
          maxLength: 1024
          pattern: ^([^\x00-\x20\x7f-][^\x00-\x20\x7f]*)?$
          patternDescription: an image such as docker.io/library/python:3.12
          type:
            - string
            - "null"
        kind:
          description: What it must answer. By default that is detected, and a new revision must answer what its predecessor did
          enum:
            - chat
            - completion
            - embedding
            - reranking
            - null
          type:
            - string
            - "null"
        min_copies:
          description: Replicas that are always awake; at most copies
          format: int64
          maximum: 1000
          minimum: 0
          type:
            - integer
            - "null"
        name:
          description: The name that requests use; it may contain spaces
          examples:
            - qwen-7b
          maxLength: 256
          minLength: 1
          type: string
        network:
          description: "With an image: the container's network; default: podman.network"
          enum:
            - none
            - host
            - bridge
            - shared
            - null
          type:
            - string
            - "null"
        next_token:
          description: Inter-token latency SLO; default 100ms
          examples:
            - 100ms
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
        node_selector:
          additionalProperties:
            type: string
          description: "On Kubernetes: labels that the nodes of its engines must have. An autoscaler is asked for such a node"
          type:
            - object
            - "null"
        parallel:
          description: "Concurrent requests for each replica; default: the engine's own limit"
          format: int64
          maximum: 100000
          minimum: 0
          type:
            - integer
            - "null"
        patience:
          description: "For a selector: how much longer a request may wait for a better target; default 5s. With none, it moves on only after a failure"
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|none)?$
          patternDescription: a duration such as 30s, 1h30m or 2d, or none
          type:
            - string
            - "null"
        pinned:
          description: Keep it awake
          type:
            - boolean
            - "null"
        pool:
          description: "Pool to run in; default: the first"
          maxLength: 128
          type:
            - string
            - "null"
        presets:
          additionalProperties:
            additionalProperties: {}
            type: object
          description: More parameters to set, by the name or alias that the request uses
          type:
            - object
            - "null"
        secrets:
          description: Environment variables set from secrets, as NAME or VARIABLE=NAME. The secrets must belong to the built-in tenant named models
          examples:
            - - HF_TOKEN
          items:
            type: string
          maxItems: 256
          type:
            - array
            - "null"
        set_params:
          additionalProperties: {}
          description: Parameters to set in each JSON request, over the client's; a dot selects a nested key
          type:
            - object
            - "null"
        source:
          description: A Hugging Face ID or URL, or an absolute path that the engine sees. The server downloads it and chooses the command; command then holds only further flags
          maxLength: 4096
          pattern: ^[^\x00]*$
          patternDescription: a string without a zero byte
          type:
            - string
            - "null"
        source_path:
          description: Where the caller has put the files of source on the server's machine. The command is then chosen at once
          maxLength: 4096
          pattern: ^[^\x00]*$
          patternDescription: a string without a zero byte
          type:
            - string
            - "null"
        split:
          additionalProperties:
            format: int64
            type: integer
          description: "For a selector: models that go before its targets for a share of the conversations, in percent"
          type:
            - object
            - "null"
        stall_timeout:
          description: Restart an engine that has requests and makes no progress for this long, or none; default 1m, and longer while it is computing
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|none)?$
          patternDescription: a duration such as 30s, 1h30m or 2d, or none
          type:
            - string
            - "null"
        start_timeout:
          description: Time allowed for the engine to become ready, downloads included; default 30m
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
        stop_command:
          description: Runs when the engine is stopped, before its processes are signalled; $PORT and $PID are filled in
          items:
            pattern: ^[^\x00]*$
            patternDescription: a string without a zero byte
            type: string
          maxItems: 4096
          type:
            - array
            - "null"
        strip_params:
          description: Parameters to remove from each JSON request; a dot selects a nested key
          items:
            type: string
          maxItems: 256
          type:
            - array
            - "null"
        targets:
          description: "For a selector: the models, adapters or aliases that answer for it, best first; at most 8 together with split"
          items:
            type: string
          maxItems: 100
          type:
            - array
            - "null"
        tenants:
          description: "Tenants that may use it; default: all. A model that is added again keeps its tenants unless this is given"
          items:
            type: string
          maxItems: 1000
          type:
            - array
            - "null"
        ttl:
          description: "Stop its engines after this long without requests; default: only when their memory is needed"
          examples:
            - 10m
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
        unlisted:
          description: Leave it out of the model list that clients see; it can still be requested
          type:
            - boolean
            - "null"
        unloads:
          description: Models that leave the GPUs of a host before this one starts or wakes there, even if all would fit. Pinned ones stay
          items:
            type: string
          maxItems: 1000
          type:
            - array
            - "null"
        upstream_name:
          description: "The model name to send to the engine; default: the one that the engine lists"
          maxLength: 1024
          type:
            - string
            - "null"
        url:
          description: "For a remote model: the base URL of its API. secrets then names its key, upstream_name its name there, and tenants is required"
          examples:
            - https://api.example.com/v1
          maxLength: 2048
          pattern: ^[^\x00]*$
          patternDescription: a string without a zero byte
          type:
            - string
            - "null"
        user:
          description: "Unix user of the engine; default: the user who adds it unless that is root, else process.users.models, else process.default_user, else the server's own"
          maxLength: 256
          pattern: ^[^\x00]*$
          patternDescription: a string without a zero byte
          type:
            - string
            - "null"
        volumes:
          description: "With an image: host paths to mount, SOURCE[:TARGET][:ro]"
          items:
            pattern: ^[^\x00]*$
            patternDescription: a string without a zero byte
            type: string
          maxItems: 64
          type:
            - array
            - "null"
        wait_timeout:
          description: Time that a request may wait for an engine; default 5m
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
      required:
        - name
      type: object
    ModelTransition:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        detail:
          description: The figures that decided it, or the engine's error
          type: string
        for_model:
          description: The model that gained
          type: string
        for_task:
          description: The task that gained
          format: int64
          minimum: 0
          type: integer
        phase:
          examples:
            - stopping
          type: string
        reason:
          description: A code; docs/model-changes.md lists them
          examples:
            - gpu_memory
          type: string
        task:
          description: ID of the engine's worker
          format: int64
          minimum: 0
          type: integer
      required:
        - at
        - phase
        - reason
      type: object
    ModelUpdate:
      additionalProperties: false
      properties:
        expected:
          additionalProperties: {}
          description: The values that the caller saw in the model's definition, by JSON key; null for a default. If one has changed since, and not to its new value, the answer is 409 and nothing changes
          type:
            - object
            - "null"
        fields:
          description: JSON keys of the fields to change. One that spec leaves out returns to its default
          examples:
            - - parallel
          items:
            type: string
          maxItems: 100
          type:
            - array
            - "null"
        spec:
          $ref: "#/components/schemas/ModelSpec"
          description: The new values
      required:
        - fields
        - spec
      type: object
    ModelUsage:
      additionalProperties: false
      properties:
        cached_tokens:
          description: The part of prompt_tokens that engines reported as read from their prefix caches
          format: int64
          type: integer
        completion_tokens:
          format: int64
          type: integer
        failed:
          format: int64
          type: integer
        good:
          description: Requests that were answered in full within the SLOs, with no gap over 1 s
          format: int64
          type: integer
        judged:
          description: Number of requests evaluated against the SLOs. Streamed requests and server-side failures count, unless the client disconnected
          format: int64
          type: integer
        prompt_tokens:
          format: int64
          type: integer
        requests:
          format: int64
          type: integer
        tenant:
          type: string
      required:
        - tenant
        - requests
        - failed
        - prompt_tokens
        - completion_tokens
      type: object
    NewToken:
      additionalProperties: false
      properties:
        created:
          format: date-time
          type: string
        creator:
          description: The user who made this key for themselves. It outlives their account
          type: string
        expired:
          type: boolean
        expires:
          description: Absent if the token never expires
          format: date-time
          type: string
        id:
          type: string
        last_used:
          description: Last use on this server, at least to the hour; absent if none is known
          format: date-time
          type: string
        limits:
          $ref: "#/components/schemas/TokenLimits"
          description: Model allowlist and rate limits; only for tokens with the inference role
        name:
          type: string
        old_until:
          description: Until when the value before the last rotation stays valid
          format: date-time
          type: string
        read_only:
          type: boolean
        role:
          enum:
            - inference
            - viewer
            - tenant
            - operator
            - admin
          type: string
        rotated:
          format: date-time
          type: string
        spent_this_month:
          format: int64
          type: integer
        spent_today:
          description: Tokens that a key with an allowance has used, in UTC
          format: int64
          type: integer
        tenant:
          description: Absent if the token belongs to no tenant
          type: string
        token:
          type: string
        unused_since:
          description: Set instead of last_used if the token is older than the record of uses, which begins then
          format: date-time
          type: string
      required:
        - token
        - id
        - role
        - created
      type: object
    NextGPU:
      additionalProperties: false
      properties:
        ahead:
          description: Queued tasks that would rank before it
          format: int64
          type: integer
        available:
          description: GPUs that are free, booked by the caller's tenant and empty, or used by models only until a task wants them
          format: int64
          type: integer
        blocked:
          $ref: "#/components/schemas/Reason"
          description: The quota limit that the task would exceed
        ends_by:
          description: None is available, but a task whose time limit ends by then would start now
          format: date-time
          type: string
        guaranteed:
          description: The task would be within its tenant's guaranteed quota, and may preempt borrowers
          type: boolean
        kinds:
          description: The only kinds of GPU that are counted, because a task that names none gets the pool's default kind
          items:
            type: string
          type:
            - array
            - "null"
        may_start_sooner:
          description: A task of unknown length could end before start
          type: boolean
        none_in_service:
          description: None is available, and every GPU of the pool is cordoned, drained, broken or unreachable
          type: boolean
        pool:
          type: string
        start:
          description: Estimated start if no GPU is available, without backfill or preemption; absent if unknown
          format: date-time
          type: string
        start_by:
          description: "Latest start in the present order, from time limits. If present, start is no estimate: show this instead"
          format: date-time
          type: string
      required:
        - pool
        - available
        - ahead
      type: object
    NodeType:
      additionalProperties: false
      properties:
        architecture:
          examples:
            - Hopper
          type: string
        cpus:
          description: CPU cores that go with these GPUs on each of the hosts
          format: int64
          type: integer
        default:
          description: Its model is the pool's default_kind
          type: boolean
        gpu_memory_mib:
          format: int64
          type: integer
        gpus:
          format: int64
          type: integer
        host_cpus:
          description: Most CPU cores that a task can have there; more than cpus if the hosts have other GPUs too
          format: int64
          type: integer
        hosts:
          items:
            type: string
          type: array
        memory_mib:
          description: Host memory of the smallest of the hosts
          format: int64
          type: integer
        model:
          description: Absent for hosts without GPUs
          type: string
        pool:
          type: string
      required:
        - pool
        - hosts
        - gpus
        - cpus
        - memory_mib
      type: object
    OpenAIError:
      additionalProperties: false
      properties:
        code:
          type:
            - string
            - "null"
        message:
          type: string
        param:
          type:
            - string
            - "null"
        type:
          type: string
      required:
        - message
        - type
        - param
        - code
      type: object
    PageBooking:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/Booking"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageEndedTask:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/EndedTask"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageGPU:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/GPU"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageHost:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/Host"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageLease:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/Lease"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PagePool:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/Pool"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageString:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            type: string
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageTask:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/Task"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageTenant:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/Tenant"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    PageTokenInfo:
      additionalProperties: false
      properties:
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/TokenInfo"
          type: array
        next:
          description: Cursor to pass as after for the next page; absent on the last page
          type: string
      required:
        - items
      type: object
    Plan:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        for:
          description: The queued task that gets the freed GPUs, if it belongs to the same tenant
          format: int64
          minimum: 0
          type: integer
        move:
          description: "restart: with another size. move: on other GPUs. Later versions may add values"
          examples:
            - restart
          type: string
        reason:
          $ref: "#/components/schemas/Reason"
        text:
          description: Human-readable description
          examples:
            - will be restarted with 2 GPUs at 2026-12-22 10:30:30Z, to make room for task 12
          type: string
        to:
          description: The new request per member; absent if unchanged
          examples:
            - 2 whole GPUs
          type: string
      required:
        - move
        - at
        - reason
        - text
      type: object
    Pool:
      additionalProperties: false
      properties:
        advice:
          description: A setting that would let waiting jobs start; only for callers who see all tenants
          type: string
        affects:
          description: Which tasks a new mode makes worse off, one kind per line; only in the response to an update
          type: string
        borrow_from:
          description: Pools whose idle GPUs it may borrow
          items:
            type: string
          type:
            - array
            - "null"
        capacity:
          description: Queue capacity in tasks; 0 = unlimited
          format: int64
          type: integer
        cordoned:
          description: Unusable GPUs that are cordoned, draining or drained
          format: int64
          type: integer
        default_run:
          description: Their time limit if they state none; absent if that is max_run
          type: string
        fallback:
          description: Reason for the fallback to static, until a mode is set again
          type: string
        fallbacks:
          description: Number of automatic fallbacks to static
          format: int64
          type: integer
        free_gpus:
          description: Schedulable GPUs that are neither allocated nor kept
          format: int64
          type: integer
        gpus:
          format: int64
          type: integer
        held_gpus:
          description: Allocated GPUs; slices count as fractions
          format: double
          type: number
        hosts:
          format: int64
          type: integer
        idle:
          description: Running tasks whose GPUs are idle
          format: int64
          type: integer
        kept_gpus:
          description: Empty GPUs that are now kept for models, a booking or a queued task
          format: int64
          type: integer
        kinds:
          description: Its kinds of GPU, smallest first, if it has several
          items:
            $ref: "#/components/schemas/PoolKind"
          type:
            - array
            - "null"
        lend_gpus:
          description: Most GPUs lent to other pools; 0 = all idle ones
          format: double
          type: number
        lent:
          description: Loans to other pools
          items:
            $ref: "#/components/schemas/Loan"
          type:
            - array
            - "null"
        low_up_to:
          description: A tenant's queue length up to which its low-priority tasks are accepted. Absent = unlimited
          format: int64
          type: integer
        max_run:
          description: Time limit of the caller's batch jobs; absent if they have none
          type: string
        mode:
          description: Effective mode
          enum:
            - static
            - shadow
            - dynamic
          type: string
        mode_by:
          description: Who set the mode, or guard after an automatic fallback. Admins only
          type: string
        mode_log:
          description: The parks, resizes and migrations that led to a fallback. Admins only
          items:
            type: string
          type:
            - array
            - "null"
        mode_since:
          description: When the configured mode was last overridden
          format: date-time
          type: string
        mode_why:
          description: Why the mode was set. Admins only
          type: string
        name:
          type: string
        normal_up_to:
          description: Queue length up to which normal priority is accepted; high priority is accepted up to the capacity. Absent = unlimited
          format: int64
          type: integer
        parked:
          description: Suspended tasks whose GPUs are lent
          format: int64
          type: integer
        reserve_gpus:
          description: GPUs that training leaves free for inference and interactive tasks
          format: double
          type: number
        running:
          description: Tasks that hold resources
          format: int64
          type: integer
        shadow:
          $ref: "#/components/schemas/Shadow"
          description: What it would allocate in dynamic mode; absent if it is dynamic
        tenant_modes:
          additionalProperties:
            type: string
          description: Tenants that a rollout has given a mode of their own
          type: object
        throttled:
          description: Queued tasks that are throttled by their array's limit; they use no queue capacity
          format: int64
          type: integer
        time_limits:
          description: The rules that can apply to the caller; each limit comes from the first matching rule that sets it
          items:
            $ref: "#/components/schemas/TimeLimit"
          type:
            - array
            - "null"
        ttl:
          description: Default queue TTL
          type: string
        unusable:
          description: GPUs that are cordoned, drained, broken, suspect or on an unreachable host
          format: int64
          type: integer
        waiting:
          description: Queued tasks
          format: int64
          type: integer
        warning:
          description: How the pool deviates from the recommendations
          type: string
      required:
        - name
        - mode
        - hosts
        - gpus
        - free_gpus
        - held_gpus
        - unusable
        - waiting
        - running
        - idle
        - parked
        - capacity
        - fallbacks
      type: object
    PoolKind:
      additionalProperties: false
      properties:
        default:
          description: Tasks and bookings that name no kind get it, if it could ever hold them
          type: boolean
        default_run:
          type: string
        kind:
          examples:
            - A100-80GB
          type: string
        max_run:
          type: string
      required:
        - kind
      type: object
    PoolMode:
      additionalProperties: false
      properties:
        expected:
          additionalProperties: {}
          description: The values that the client saw of the fields that it changes, by their keys in a pool. If one differs now, the answer is 409, and nothing changes
          type:
            - object
            - "null"
        mode:
          description: "static: whole, exclusive GPUs. shadow: like static, but reports what dynamic would do. dynamic: MIG slices and fractional GPUs; idle GPUs are reclaimed"
          enum:
            - static
            - shadow
            - dynamic
          type: string
      required:
        - mode
      type: object
    Problem:
      additionalProperties: false
      properties:
        code:
          description: "Machine-readable error code: invalid, impossible, unauthorized, forbidden, over_limit, not_found, conflict, stale_epoch, queue_full, rate_limited, unavailable or internal. Later versions may add values"
          examples:
            - conflict
          type: string
        current:
          additionalProperties: {}
          description: The present values of the fields that differ from those in the request's expected
          type: object
        detail:
          description: Human-readable explanation, with the next step
          type: string
        error:
          $ref: "#/components/schemas/OpenAIError"
          description: The same error in OpenAI's format, on the model routes
        errors:
          description: The first 20 validation errors, and their locations
          items:
            $ref: "#/components/schemas/Fault"
          type: array
        field:
          description: The part of the request that is at fault, if known
          examples:
            - dependencies
          type: string
        retry_after_s:
          description: Seconds after which a retry may succeed, as in Retry-After; absent if retrying does not help
          format: int64
          type: integer
        status:
          description: HTTP status
          examples:
            - 409
          format: int64
          type: integer
        title:
          description: HTTP status text
          examples:
            - Conflict
          type: string
      required:
        - title
        - status
        - code
        - detail
      type: object
    Progress:
      additionalProperties: false
      properties:
        after_reruns:
          $ref: "#/components/schemas/Failures"
          description: What has become of the tasks that failed counts; absent if none was rerun
        cancelled:
          format: int64
          type: integer
        expired:
          description: Reached their queue TTL without running
          format: int64
          type: integer
        failed:
          description: "Ended without success: includes expired and cancelled"
          format: int64
          type: integer
        parked:
          description: Those of running that are parked
          format: int64
          type: integer
        rerun_as:
          description: The newest array that reruns tasks of this one
          format: int64
          minimum: 0
          type: integer
        rerun_of:
          description: The array whose tasks this one reruns
          format: int64
          minimum: 0
          type: integer
        rerunnable:
          description: Tasks that a rerun of the array would submit
          format: int64
          type: integer
        running:
          description: Tasks that hold resources
          format: int64
          type: integer
        size:
          format: int64
          type: integer
        succeeded:
          format: int64
          type: integer
        waiting:
          format: int64
          type: integer
      required:
        - size
        - waiting
        - running
        - succeeded
        - failed
      type: object
    Reason:
      additionalProperties: false
      properties:
        by:
          description: For a cancelled task, the name of the user or token that cancelled it
          type: string
        code:
          description: Machine-readable reason code
          examples:
            - waiting_for_gpus
          type: string
        message:
          description: Human-readable explanation, with the arithmetic
          type: string
      required:
        - code
        - message
      type: object
    RejectedPods:
      additionalProperties: false
      properties:
        name:
          description: The name that their task would have
          type: string
        namespace:
          type: string
        pods:
          format: int64
          type: integer
        pool:
          type: string
        reason:
          type: string
        tenant:
          type: string
      required:
        - tenant
        - namespace
        - name
        - pool
        - pods
        - reason
      type: object
    RejectedPodsList:
      additionalProperties: false
      properties:
        items:
          items:
            $ref: "#/components/schemas/RejectedPods"
          type: array
      required:
        - items
      type: object
    RemoteReason:
      additionalProperties: false
      properties:
        completion_tokens:
          format: int64
          type: integer
        prompt_tokens:
          format: int64
          type: integer
        requests:
          format: int64
          type: integer
        why:
          examples:
            - while a better model was full
          type: string
      required:
        - why
        - requests
        - prompt_tokens
        - completion_tokens
      type: object
    RemoteUsage:
      additionalProperties: false
      properties:
        completion_tokens:
          format: int64
          type: integer
        prompt_tokens:
          format: int64
          type: integer
        requests:
          format: int64
          type: integer
      required:
        - requests
        - prompt_tokens
        - completion_tokens
      type: object
    Removal:
      additionalProperties: false
      properties:
        tasks:
          description: If an entry selects no task, nothing is removed
          items:
            $ref: "#/components/schemas/IDRange"
          maxItems: 1000
          minItems: 1
          type: array
      required:
        - tasks
      type: object
    Removed:
      additionalProperties: false
      properties:
        bytes:
          description: Disk space that their files took
          format: int64
          type: integer
        still_listed:
          description: Those that have lost only their files, mostly because an array leaves the history as a whole
          format: int64
          type: integer
        tasks:
          format: int64
          type: integer
      required:
        - tasks
        - bytes
      type: object
    RemovedModel:
      additionalProperties: false
      properties:
        id:
          type: string
        running:
          description: Requests in flight
          format: int64
          type: integer
      required:
        - id
        - running
      type: object
    Renewal:
      additionalProperties: false
      properties:
        epoch:
          description: Epoch at which the lease was granted
          format: int32
          maximum: 2147483647
          minimum: 1
          type: integer
      required:
        - epoch
      type: object
    Renewals:
      additionalProperties: false
      properties:
        leases:
          description: Leases to renew, without duplicates
          items:
            $ref: "#/components/schemas/Held"
          maxItems: 1000
          minItems: 1
          type: array
      required:
        - leases
      type: object
    Renewed:
      additionalProperties: false
      properties:
        leases:
          items:
            $ref: "#/components/schemas/Term"
          type: array
      required:
        - leases
      type: object
    Report:
      additionalProperties: false
      properties:
        by:
          enum:
            - pool
            - tenant
            - day
            - kind
            - team
          type: string
        from:
          description: First day (UTC), inclusive
          examples:
            - "2026-11-01"
          type: string
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        kept_gpus:
          description: Empty GPUs that are now kept for models, a booking or a queued task
          format: int64
          type: integer
        models:
          $ref: "#/components/schemas/ModelReport"
          description: GPU hours and SLO attainment of model serving, once models have run; only for callers who see all tenants. The rows include the model workers as ordinary tasks
        reclaimable_gpus:
          description: GPUs that models now use above their floor, until any task wants them
          format: int64
          type: integer
        rows:
          items:
            $ref: "#/components/schemas/ReportRow"
          type: array
        since:
          description: "Start of the period: the start of the first day, or of accounting if that is later"
          format: date-time
          type: string
        to:
          description: Last day, inclusive
          examples:
            - "2026-11-30"
          type: string
        total:
          $ref: "#/components/schemas/ReportRow"
          description: Total of everything that the caller may see
        until:
          description: "End of the period: the end of the last day, or the last recorded time if that is earlier"
          format: date-time
          type: string
      required:
        - from
        - to
        - since
        - until
        - by
        - rows
        - total
      type: object
    ReportRow:
      additionalProperties: false
      properties:
        cancelled:
          format: int64
          type: integer
        day:
          examples:
            - "2026-11-01"
          type: string
        expired:
          format: int64
          type: integer
        failed:
          format: int64
          type: integer
        held_gpu_hours:
          description: Allocated GPU hours; slices count by their share of compute
          format: double
          type: number
        held_idle_gpu_hours:
          description: Allocated GPU hours in which the task was idle or being parked
          format: double
          type: number
        held_idle_share:
          description: Idle part of the allocated hours that were measured, from 0 to 1; absent if none were
          format: double
          type: number
        held_unknown_gpu_hours:
          description: Allocated GPU hours without utilisation samples
          format: double
          type: number
        hours:
          description: Wall-clock hours that the row covers
          format: double
          type: number
        in_use_gpus_mean:
          description: Mean GPUs with any allocation
          format: double
          type: number
        in_use_gpus_peak:
          description: Peak GPUs with any allocation; for pools only, because tenants may share a GPU
          format: int64
          type: integer
        kind:
          description: GPU model; unknown for the hours from before 0.14.0
          type: string
        mean_wait_s:
          description: Their mean queue wait; 0 if there were none
          format: double
          type: number
        moves:
          description: Parks, resizes and restarts of running tasks
          format: int64
          type: integer
        moves_failed:
          format: int64
          type: integer
        placed:
          description: Placements, including those after a requeue
          format: int64
          type: integer
        pool:
          type: string
        preempted:
          format: int64
          type: integer
        static_gpu_hours:
          description: "GPU hours under static allocation: whole GPUs for a task's entire run, even while parked"
          format: double
          type: number
        static_gpus_mean:
          description: Mean GPUs under static allocation
          format: double
          type: number
        static_gpus_peak:
          description: Peak GPUs under static allocation; for several pools or tenants, the sum of their peaks
          format: int64
          type: integer
        static_idle_gpu_hours:
          description: Static GPU hours in which the task was idle or parked
          format: double
          type: number
        static_unknown_gpu_hours:
          description: Static GPU hours without utilisation samples
          format: double
          type: number
        succeeded:
          format: int64
          type: integer
        team:
          description: The tenant's team at the time. A row with a team and no tenant is the total of its members
          type: string
        tenant:
          type: string
        waited_s:
          description: Total queue wait of those placements, in seconds
          format: double
          type: number
        woken:
          description: Parked tasks that got GPUs again
          format: int64
          type: integer
        woken_s:
          description: Total wait of woken tasks for GPUs, in seconds
          format: double
          type: number
      required:
        - hours
        - static_gpu_hours
        - static_idle_gpu_hours
        - static_unknown_gpu_hours
        - held_gpu_hours
        - held_idle_gpu_hours
        - held_unknown_gpu_hours
        - static_gpus_peak
        - static_gpus_mean
        - placed
        - waited_s
        - mean_wait_s
        - woken
        - woken_s
        - succeeded
        - failed
        - cancelled
        - expired
        - moves
        - moves_failed
        - preempted
      type: object
    RequestSummary:
      additionalProperties: false
      properties:
        failed:
          description: Without those that the client stopped, or that failed by its fault
          format: int64
          type: integer
        good:
          format: int64
          type: integer
        judged:
          description: Requests evaluated against the SLOs
          format: int64
          type: integer
        requests:
          format: int64
          type: integer
        ttft_p50_s:
          description: Median time to first token in seconds; absent if none was streamed
          format: double
          type: number
        ttft_p95_s:
          format: double
          type: number
      required:
        - requests
        - failed
        - judged
        - good
      type: object
    Rerun:
      additionalProperties: false
      properties:
        left:
          description: Failed and expired tasks of the array that did not fit into this rerun; call again for them
          format: int64
          type: integer
        new_shell:
          description: The new tasks use the shell of this request
          type: boolean
        of:
          description: The ended tasks, in the order of the new ones
          items:
            format: int64
            minimum: 0
            type: integer
          type: array
        task:
          $ref: "#/components/schemas/Task"
          description: The new task, or the first of the new array
      required:
        - task
        - of
      type: object
    RerunSpec:
      additionalProperties: false
      properties:
        shell:
          $ref: "#/components/schemas/Shell"
          description: Used only if the directory and environment that the task was submitted with are no longer stored
      type: object
    Reservation:
      additionalProperties: false
      properties:
        at:
          description: When enough GPUs are expected to be free; absent if unknown
          format: date-time
          type: string
        gpus:
          description: Numbers of the reserved GPUs
          items:
            format: int64
            type: integer
          type: array
        yielding:
          description: Number of tasks being preempted for it
          format: int64
          type: integer
      required:
        - gpus
      type: object
    Resize:
      additionalProperties: false
      properties:
        gpus:
          description: GPUs per member, whole or a fraction as in the original request; auto restores automatic sizing
          examples:
            - "4"
          maxLength: 32
          minLength: 1
          pattern: ^([1-9]|[1-5][0-9]|6[0-4]|0?\.[0-9]{0,5}[1-9]0{0,3}|1/[2-9]|2/[3-9]|3/[4-9]|4/[5-9]|5/[6-9]|6/[7-9]|7/[89]|8/9|[1-9]/[1-9][0-9]{1,2}|1[0-5]/1[6-9]|1[0-9]/[2-9][0-9]|[1-9][0-9]/[1-9][0-9]{2}|auto)$
          patternDescription: a number of GPUs (2), a fraction of one (0.5, 1/7), or auto
          type: string
      required:
        - gpus
      type: object
    Resources:
      additionalProperties: false
      properties:
        cpus:
          format: double
          maximum: 100000000
          minimum: 0
          type:
            - number
            - "null"
        gpu_models:
          additionalProperties:
            format: double
            type: number
          description: GPUs by model or family, such as H100
          maxProperties: 64
          type:
            - object
            - "null"
        memory_mib:
          description: Host memory
          format: int64
          maximum: 9007199254740992
          minimum: 0
          type:
            - integer
            - "null"
      type: object
    Rollout:
      additionalProperties: false
      properties:
        begun:
          format: date-time
          type: string
        by:
          type: string
        ended:
          format: date-time
          type: string
        max_more_failures:
          format: double
          type: number
        max_wait_ratio:
          format: double
          type: number
        mode:
          type: string
        state:
          enum:
            - baseline
            - trial
            - passed
            - rolled_back
            - stopped
          type: string
        step:
          type: string
        steps:
          items:
            $ref: "#/components/schemas/RolloutStep"
          type:
            - array
            - "null"
        until:
          description: End of the current baseline or trial
          format: date-time
          type: string
        why:
          type: string
        words:
          description: One line for the rollout, then one for each step
          items:
            type: string
          type:
            - array
            - "null"
      required:
        - by
        - begun
        - mode
        - state
        - step
        - max_wait_ratio
        - max_more_failures
        - steps
        - words
      type: object
    RolloutSpec:
      additionalProperties: false
      properties:
        max_more_failures:
          description: A trial passes with a failure rate up to this much above the baseline's; default 0.05
          format: double
          maximum: 1
          minimum: 0
          type:
            - number
            - "null"
        max_wait_ratio:
          description: A trial passes with a mean wait up to this multiple of the baseline's, plus 10 s; default 1.2
          format: double
          minimum: 0
          type:
            - number
            - "null"
        mode:
          description: The new mode; default dynamic
          enum:
            - dynamic
            - shadow
            - null
          type:
            - string
            - "null"
        pools:
          description: Pools to change, in this order; exactly one if tenants are named
          items:
            type: string
          maxItems: 100
          minItems: 1
          type:
            - array
            - "null"
        step:
          description: Length of each baseline and each trial; default 1h
          examples:
            - 1h
          maxLength: 32
          type:
            - string
            - "null"
        tenants:
          description: Tenants of the one pool to change, in this order
          items:
            type: string
          maxItems: 1000
          type:
            - array
            - "null"
      required:
        - pools
      type: object
    RolloutStep:
      additionalProperties: false
      properties:
        baseline:
          $ref: "#/components/schemas/Measured"
        pool:
          type: string
        state:
          enum:
            - waiting
            - on trial
            - passed
            - kept
            - rolled back
          type: string
        tenant:
          type: string
        trial:
          $ref: "#/components/schemas/Measured"
      required:
        - pool
        - state
        - baseline
        - trial
      type: object
    Rotation:
      additionalProperties: false
      properties:
        expires_in:
          description: "Lifetime of the new value; default: the token's original lifetime"
          maxLength: 32
          pattern: ^(([1-9][0-9]{0,4}|[0-9]{1,5}\.[0-9]{1,3})(s|m|h)([0-9]{1,2}m)?([0-9]{1,2}s)?|never)?$
          patternDescription: a duration such as 12h or 2160h, or never
          type:
            - string
            - "null"
        overlap:
          description: "How long the old value stays valid; default: 24h"
          examples:
            - 1h
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
      type: object
    RunningRequest:
      additionalProperties: false
      properties:
        age_s:
          description: Seconds since it arrived
          format: double
          type: number
        completion_tokens:
          description: So far; 0 unless the response is streamed
          format: int64
          type: integer
        id:
          description: Its X-Request-Id
          type: string
        key:
          description: ID of the API token, or of the user if authenticated without one
          type: string
        key_name:
          type: string
        model:
          description: The model, or one of its adapters
          type: string
        prompt_tokens:
          description: An estimate
          format: int64
          type: integer
        tenant:
          type: string
      required:
        - model
        - tenant
        - key
        - age_s
        - prompt_tokens
        - completion_tokens
      type: object
    RunningRequests:
      additionalProperties: false
      properties:
        items:
          items:
            $ref: "#/components/schemas/RunningRequest"
          type:
            - array
            - "null"
      required:
        - items
      type: object
    Script:
      additionalProperties: false
      properties:
        path:
          description: Absolute, or relative to the task's working directory
          maxLength: 4096
          type: string
        sha256:
          description: Digest of its content
          pattern: ^[0-9a-f]{64}$
          patternDescription: 64 hexadecimal digits
          type: string
      required:
        - path
        - sha256
      type: object
    SecretValue:
      additionalProperties: false
      properties:
        value:
          maxLength: 65536
          minLength: 1
          type: string
      required:
        - value
      type: object
    Self:
      additionalProperties: false
      properties:
        expires:
          description: When the credential expires
          format: date-time
          type: string
        hardware:
          description: A note on the hardware, for example that the GPUs are fake
          type: string
        home:
          description: Home directory of the Unix user that the caller's tasks run as; absent if they have none, or cannot start there
          type: string
        how:
          description: "Authentication method: token, oidc or certificate"
          type: string
        id:
          description: Token ID, OIDC subject or certificate subject
          type: string
        name:
          description: Name of the token or user
          type: string
        pays:
          description: Default tenant of the caller's tasks, also for callers who see all tenants
          type: string
        read_only:
          description: Only read requests are allowed
          type: boolean
        role:
          enum:
            - inference
            - viewer
            - tenant
            - operator
            - admin
          type: string
        shared_home:
          description: The hosts share their users and home directories (kubernetes.shared_home)
          type: boolean
        tenant:
          description: Absent for callers who see all tenants
          type: string
        version:
          type: string
      required:
        - role
        - version
      type: object
    Session:
      additionalProperties: false
      properties:
        expires:
          format: date-time
          type: string
        token:
          description: A single-use token for a sign-in link or, in exchange for that, the web UI's session token
          type: string
        url:
          description: URL of the web UI
          type: string
      required:
        - token
        - url
        - expires
      type: object
    Shadow:
      additionalProperties: false
      properties:
        gpus:
          description: Mean allocated GPUs
          format: double
          type: number
        gpus_mean:
          description: Mean allocated GPUs in dynamic mode
          format: double
          type: number
        gpus_most:
          description: Peak allocated GPUs in dynamic mode
          format: double
          type: number
        gpus_needed:
          description: GPUs needed for 90 % of wakes to start without waiting; without wakes, the peak allocation. Queued tasks are not counted
          format: int64
          type: integer
        idle:
          description: Idle fraction of the allocated GPUs
          format: double
          type: number
        idle_if_dynamic:
          description: Idle fraction in dynamic mode
          format: double
          type: number
        mode:
          enum:
            - static
            - shadow
          type: string
        parks:
          description: Number of parks in dynamic mode
          format: int64
          type: integer
        pool:
          type: string
        sentence:
          type: string
        since:
          description: Start of the measured period, at most two weeks ago
          format: date-time
          type: string
        tells_moves:
          description: Whether each hypothetical park, resize or migration is reported as an event; true in shadow mode only
          type: boolean
        wakes:
          description: Number of wakes in dynamic mode
          format: int64
          type: integer
      required:
        - pool
        - mode
        - tells_moves
        - since
        - gpus
        - gpus_needed
        - gpus_mean
        - gpus_most
        - parks
        - wakes
        - idle
        - idle_if_dynamic
        - sentence
      type: object
    Shell:
      additionalProperties: false
      properties:
        dir:
          description: Working directory of the submitting shell, used unless the task sets its own dir. Not used for containers
          maxLength: 4096
          type:
            - string
            - "null"
        environ:
          contentEncoding: base64
          description: "The whole environment: KEY=VALUE entries separated by zero bytes"
          pattern: ^([A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}([A-Za-z0-9+/]{2}|[A-Za-z0-9+/]=|==)$
          patternDescription: base64
          type:
            - string
            - "null"
        umask:
          description: File mode creation mask, in octal
          examples:
            - "022"
          pattern: ^[0-7]{1,4}$
          patternDescription: an octal number
          type:
            - string
            - "null"
        upload:
          description: ID of an uploaded directory; the task runs in a copy of it
          maxLength: 64
          pattern: ^[A-Za-z0-9]*$
          patternDescription: letters and digits
          type:
            - string
            - "null"
      type: object
    Signal:
      additionalProperties: false
      properties:
        signal:
          description: Signal to send
          enum:
            - TERM
            - INT
            - HUP
            - USR1
            - USR2
          type: string
      required:
        - signal
      type: object
    Slice:
      additionalProperties: false
      properties:
        device:
          description: Value for CUDA_VISIBLE_DEVICES; empty until the slice is created
          type: string
        gpu:
          description: Number of the GPU in this installation
          format: int64
          type: integer
        gpu_id:
          description: UUID of the GPU
          type: string
        memory_mib:
          description: Memory, where known
          format: int64
          type: integer
        milli:
          description: Thousandths of the GPU's compute
          format: int64
          type: integer
        mode:
          enum:
            - whole
            - mig
            - shared
          type: string
        profile:
          description: MIG profile
          examples:
            - 1g.10gb
          type: string
        start:
          description: First memory slice of the MIG placement
          format: int64
          type: integer
        text:
          description: Human-readable description
          examples:
            - 1g.10gb at 3 of GPU 2
          type: string
        units:
          description: Number of memory slices of the MIG placement
          format: int64
          type: integer
        use:
          $ref: "#/components/schemas/Use"
          description: Latest utilisation sample; absent if unknown
      required:
        - gpu
        - gpu_id
        - mode
        - milli
        - text
      type: object
    SlurmAlias:
      additionalProperties: false
      properties:
        model:
          description: "Kind of GPU for them, such as H100-80GB, H100 or 4090. Empty: any."
          type: string
        names:
          description: Name patterns, with * and ?.
          items:
            type: string
          type: array
        pool:
          description: "Pool for jobs with such a name. Empty: the name selects none."
          type: string
      required:
        - names
      type: object
    SlurmSite:
      additionalProperties: false
      properties:
        constraints:
          description: slurm.constraints of the configuration
          items:
            $ref: "#/components/schemas/SlurmAlias"
          type:
            - array
            - "null"
        gpu_types:
          description: slurm.gpu_types of the configuration
          items:
            $ref: "#/components/schemas/SlurmAlias"
          type:
            - array
            - "null"
        nodes:
          items:
            $ref: "#/components/schemas/NodeType"
          type:
            - array
            - "null"
        partitions:
          description: slurm.partitions of the configuration
          items:
            $ref: "#/components/schemas/SlurmAlias"
          type:
            - array
            - "null"
        pools:
          description: Names of the pools; the first is the default
          items:
            type: string
          type: array
        shared_home:
          description: Tasks run on hosts that share their users and home directories
          type: boolean
        team:
          description: That tenant's team, which is their default account
          type: string
        tenant:
          description: The tenant that the caller's jobs are charged to; absent if the caller must name one
          type: string
      required:
        - pools
      type: object
    TakenGPUs:
      additionalProperties: false
      properties:
        booked:
          description: GPUs that are booked at some time of the hour
          format: int64
          type: integer
        from:
          format: date-time
          type: string
        held:
          description: GPUs of present tasks that have no time limit, or whose limit ends after from
          format: int64
          type: integer
      required:
        - from
        - held
        - booked
      type: object
    TargetCount:
      additionalProperties: false
      properties:
        model:
          description: As the selector names it
          type: string
        remote:
          description: It is a remote model, so its prompts leave this server
          type: boolean
        requests:
          description: Requests that ended with this target
          format: int64
          type: integer
        skips:
          additionalProperties:
            format: int64
            type: integer
          description: Requests that another target got instead, by reason
          type: object
        why_skipped:
          description: The same in words
          examples:
            - 2 when it had failed recently
          type: string
      required:
        - model
        - requests
      type: object
    Task:
      additionalProperties: false
      properties:
        above_floor:
          description: It is a model worker that gets only GPUs which no other task wants
          type: boolean
        after:
          description: Starts once these have succeeded
          items:
            format: int64
            minimum: 0
            type: integer
          type:
            - array
            - "null"
        after_any:
          description: Starts once these have ended
          items:
            format: int64
            minimum: 0
            type: integer
          type:
            - array
            - "null"
        after_each:
          description: Starts once the tasks with its index in these arrays have succeeded
          items:
            format: int64
            minimum: 0
            type: integer
          type:
            - array
            - "null"
        after_failure:
          description: Starts once these have ended without success
          items:
            format: int64
            minimum: 0
            type: integer
          type:
            - array
            - "null"
        array:
          description: ID of the first task of its array; absent if it is in none
          format: int64
          minimum: 0
          type: integer
        array_spec:
          description: The array specification as submitted
          examples:
            - 0-99%10
          type: string
        awaits_maintenance:
          description: It cannot start until a booking of all GPUs has ended
          type: boolean
        begin:
          description: Earliest start
          format: date-time
          type: string
        borrowed:
          description: Whose GPUs it borrows and when that leads to preemption; absent if it borrows none, and in lists
          type: string
        checkpoint_every:
          type: string
        class:
          type: string
        command:
          description: Absent for a lease
          items:
            type: string
          type:
            - array
            - "null"
        consumed:
          $ref: "#/components/schemas/Consumed"
          description: CPU time, memory and GPU utilisation; absent if nothing was measured
        cpus:
          format: double
          type: number
        deadline:
          format: date-time
          type: string
        dir:
          description: Working directory, if the submission named one
          type: string
        drained:
          description: Attempts that ended because one of its GPUs was drained or failed
          format: int64
          type: integer
        earlier_attempts:
          description: Its runs that ended with a requeue, oldest first, up to the last 2,000; absent from short tasks
          items:
            $ref: "#/components/schemas/EarlierAttempt"
          type:
            - array
            - "null"
        ended:
          format: date-time
          type: string
        enforcement:
          description: "Isolation of its weakest member: whole GPUs, MIG, MPS or time-slicing; absent while it holds no GPU"
          enum:
            - exclusive
            - hard
            - memory-capped
            - soft
          type: string
        epoch:
          description: Epoch of its latest lease; 0 before the first
          format: int32
          minimum: 0
          type: integer
        error_file:
          description: As submitted
          type: string
        estimate:
          description: Run time estimate given by the user
          type: string
        exit:
          $ref: "#/components/schemas/Exit"
          description: Exit status of the member that determined the outcome
        expected_start:
          description: Estimated start of a queued task; absent if unknown
          format: date-time
          type: string
        expected_start_late:
          description: Pessimistic (p90) start estimate, based on similar tasks; absent if unknown
          format: date-time
          type: string
        expires_first:
          description: Its queue TTL ends before start_by, or else before expected_start, so it may never start
          type: boolean
        failures:
          description: Number of failed allocations and starts
          format: int64
          type: integer
        faults:
          description: Application faults that the hardware reported
          format: int64
          type: integer
        forecast:
          $ref: "#/components/schemas/Forecast"
          description: Run time predicted at submission or for a new time limit; absent without data
        gang:
          description: Gang size; absent for a single member
          format: int64
          type: integer
        gpus:
          description: GPUs requested per member; absent for none, and for a request by MIG profile or memory
          format: double
          type: number
        held:
          description: "Held: does not start until it is released"
          type: boolean
        id:
          format: int64
          minimum: 0
          type: integer
        image:
          description: Container image; absent for a process
          type: string
        index:
          description: Its index in the array
          format: int64
          type: integer
        interruption:
          $ref: "#/components/schemas/Interruption"
          description: The booking that preempts the task unless it ends sooner
        kind:
          description: GPU model that it has, or last had
          examples:
            - A100-80GB
          type: string
        kinds:
          description: GPU models of its pool that it accepts; absent for any
          items:
            type: string
          type:
            - array
            - "null"
        labels:
          additionalProperties:
            type: string
          type: object
        last_fault:
          $ref: "#/components/schemas/GPUFault"
        limit_per_attempt:
          description: Its time limit starts again whenever it is requeued
          type: boolean
        limit_warning:
          description: Its pool's time limit or idle limit, once that is about to be reached
          type: string
        max_gpus:
          description: Maximum GPUs per member; absent if equal to the request
          format: double
          type: number
        max_idle:
          description: Its pool's limit on the time for which its GPUs may be idle; absent once it has ended
          type: string
        max_runtime:
          description: Time limit over all attempts, as requested or as imposed by the pool
          type: string
        may_start_sooner:
          description: A task of unknown length could end before expected_start
          type: boolean
        members:
          description: Present while the task holds resources
          items:
            $ref: "#/components/schemas/Member"
          type:
            - array
            - "null"
        memory_mib:
          format: int64
          type: integer
        min_gpus:
          description: Minimum GPUs per member; absent if equal to the request
          format: double
          type: number
        min_runtime:
          description: The lowest time limit that it accepts in order to start sooner
          type: string
        name:
          type: string
        network:
          description: Container network, as requested
          type: string
        no_preempt:
          type: boolean
        no_share:
          type: boolean
        notice:
          description: What happens to a task that cannot fit beside the GPUs that are kept for models, or of which fewer fit on a GPU than its fraction suggests; also the variables that a task for another tenant did not inherit
          type: string
        on_end:
          description: Command that runs when it ends
          items:
            type: string
          type:
            - array
            - "null"
        on_end_as:
          description: ID of the task that runs the on_end command
          format: int64
          minimum: 0
          type: integer
        on_end_of:
          description: The ended task whose on_end command this is
          format: int64
          minimum: 0
          type: integer
        on_idle:
          description: Action when its GPUs are idle; absent if the pool's policy applies
          type: string
        on_resize:
          description: How it is resized; absent if only in place
          type: string
        output_file:
          description: As submitted
          type: string
        partition:
          description: Its Slurm partition; while it is queued, all that it waits in, with commas. Absent if that is its pool
          type: string
        partition_aliases:
          description: The names by which its submission asked for that partition
          items:
            type: string
          type:
            - array
            - "null"
        plan:
          $ref: "#/components/schemas/Plan"
          description: An announced restart or migration
        pool:
          type: string
        position:
          description: Position in its pool's queue, from 1; in lists only, and absent while it is held or waits for dependencies or its start time
          format: int64
          type: integer
        preempted:
          description: Number of preemptions
          format: int64
          type: integer
        priority:
          type: string
        quota_room_at:
          description: "For a task that waits for its quota limit: when it fits under that, if its tenant's tasks run to their time limits"
          format: date-time
          type: string
        reason:
          $ref: "#/components/schemas/Reason"
        redacted:
          description: Another tenant's task, of which only the owner, size, state, times and hosts are shown
          type: boolean
        request:
          description: Human-readable resource request per member
          type: string
        requeue:
          description: Whether its user agreed that it is requeued to return borrowed GPUs; absent if they did not say
          type: boolean
        rerun_as:
          description: The task that reruns this one
          format: int64
          minimum: 0
          type: integer
        rerun_of:
          description: The ended task of which this is a rerun
          format: int64
          minimum: 0
          type: integer
        resize_signal:
          description: Signal that tells it to checkpoint; absent for TERM
          type: string
        resized:
          description: Current request per member, if it differs from the submitted one
          examples:
            - 4 whole GPUs
          type: string
        resized_by:
          description: Who resized it; absent if it was resized automatically
          type: string
        restart_reason:
          $ref: "#/components/schemas/Reason"
          description: Why it was last stopped in order to run again
        restarts:
          description: Restarts after a preemption, a requeue, a retry, the time limit, a drain or the loss of its host
          format: int64
          type: integer
        retried:
          description: Number of retries after the program failed
          format: int64
          type: integer
        revoked_token:
          description: ID of the token that submitted it, if that was revoked; it can then only report on itself
          type: string
        run_seconds:
          description: Run time over all attempts
          format: double
          type: number
        runs_until:
          description: When it reaches its time limit
          format: date-time
          type: string
        size:
          description: Number of tasks in its array; their IDs are consecutive
          format: int64
          type: integer
        start_by:
          description: "Latest start in the present order, from time limits. If present, expected_start is no estimate: show this instead"
          format: date-time
          type: string
        started:
          description: Start of its latest run
          format: date-time
          type: string
        state:
          enum:
            - queued
            - starting
            - running
            - yielding
            - parked
            - succeeded
            - failed
            - cancelled
            - expired
          type: string
        submitted:
          format: date-time
          type: string
        team:
          description: Its tenant's present team; absent from a redacted task
          type: string
        tenant:
          type: string
        terminal:
          description: The task has a terminal to attach to
          type: boolean
        timed_out:
          description: Number of times the task was requeued at its time limit
          format: int64
          type: integer
        timeout_requeues:
          description: How many times it may be requeued at its time limit
          format: int64
          type: integer
        usage:
          $ref: "#/components/schemas/Judged"
          description: Classification of its GPU utilisation; absent if unknown
        user:
          description: Unix user that it runs as; absent if the server's configuration decides
          type: string
        volumes:
          items:
            $ref: "#/components/schemas/Volume"
          type:
            - array
            - "null"
        waits_until:
          description: When it expires if it stays queued behind other tenants; absent while its TTL is paused
          format: date-time
          type: string
        webhook:
          $ref: "#/components/schemas/Webhook"
      required:
        - id
        - tenant
        - pool
        - priority
        - request
        - state
        - reason
        - submitted
        - epoch
      type: object
    TaskChange:
      additionalProperties: false
      properties:
        begin:
          description: Earliest start (RFC 3339); a time in the past means at once
          examples:
            - "2026-12-03T22:00:00Z"
          maxLength: 64
          pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9]))?$
          patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z
          type:
            - string
            - "null"
        expected:
          additionalProperties: {}
          description: The values that the client saw of the fields that it changes, by their keys in a task. If one differs now, the answer is 409, and nothing changes
          type:
            - object
            - "null"
        kind:
          description: Models of GPU that it accepts, as after the colon in a submission's gpus
          examples:
            - A100|4090
          maxLength: 256
          type:
            - string
            - "null"
        max_runtime:
          description: Time limit over all attempts; none for no limit; +2h adds to the present one
          examples:
            - 4h
          maxLength: 32
          pattern: ^(\+?((([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|([0-9]{1,3}(\.[0-9]{1,3})? ?([smhdw]|secs?|seconds?|mins?|minutes?|hrs?|hours?|days?|weeks?) ?){1,2}|([0-9]{1,3}-)?[0-9]{1,4}:[0-5][0-9]:[0-5][0-9])|[0-9]{1,6}|[0-9]{1,3}-[0-9]{1,2}(:[0-5][0-9])?)|none|never|unlimited|UNLIMITED|infinite|INFINITE)?$
          patternDescription: +2h to add time; a duration such as 4h, 1h30m or 2d; Slurm's 90 (minutes), 4:00:00 or 1-12:00:00; or none
          type:
            - string
            - "null"
        min_runtime:
          description: As in a submission; none to remove it
          examples:
            - 1h
          maxLength: 32
          pattern: ^(((([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|([0-9]{1,3}(\.[0-9]{1,3})? ?([smhdw]|secs?|seconds?|mins?|minutes?|hrs?|hours?|days?|weeks?) ?){1,2}|([0-9]{1,3}-)?[0-9]{1,4}:[0-5][0-9]:[0-5][0-9])|[0-9]{1,6}|[0-9]{1,3}-[0-9]{1,2}(:[0-5][0-9])?)|none|never|unlimited|UNLIMITED|infinite|INFINITE)?$
          patternDescription: a duration such as 4h, 1h30m or 2d; Slurm's 90 (minutes), 4:00:00 or 1-12:00:00; or none
          type:
            - string
            - "null"
        partition:
          description: A pool or a name in slurm.partitions, or several of one pool with commas. Without kind, it also decides the kind
          examples:
            - big
          maxLength: 256
          type:
            - string
            - "null"
        priority:
          enum:
            - high
            - normal
            - low
            - null
          type:
            - string
            - "null"
        ttl:
          description: Queue TTL; none for no limit
          examples:
            - 1h
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|none)?$
          patternDescription: a duration such as 30s, 1h30m or 2d, or none
          type:
            - string
            - "null"
      type: object
    TaskOverview:
      additionalProperties: false
      properties:
        ended:
          $ref: "#/components/schemas/TaskRows"
          description: The latest to end comes first
        queued:
          $ref: "#/components/schemas/TaskRows"
          description: By queue position; tasks that have none come last
        running:
          $ref: "#/components/schemas/TaskRows"
          description: "Tasks that are starting, running, yielding or parked: the caller's first, then the newest"
      required:
        - running
        - queued
        - ended
      type: object
    TaskRow:
      additionalProperties: false
      properties:
        count:
          description: Number of tasks that the row stands for
          format: int64
          type: integer
        held:
          description: Those of its tasks that are on hold
          format: int64
          type: integer
        parked:
          description: Those of its tasks that are parked
          format: int64
          type: integer
        progress:
          $ref: "#/components/schemas/Progress"
          description: Of its whole array; absent for another tenant's
        task:
          $ref: "#/components/schemas/Task"
      required:
        - task
        - count
      type: object
    TaskRows:
      additionalProperties: false
      properties:
        more:
          description: Number of rows that are left out
          format: int64
          type: integer
        rows:
          items:
            $ref: "#/components/schemas/TaskRow"
          type: array
        tasks:
          description: Number of matching tasks, including those beyond the limit
          format: int64
          type: integer
      required:
        - rows
        - tasks
        - more
      type: object
    TaskSpec:
      additionalProperties: false
      properties:
        after:
          description: Tasks of the same tenant that must succeed first; the first task of an array stands for the whole array
          items:
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
          maxItems: 1000
          type:
            - array
            - "null"
        after_any:
          description: Like after, but the tasks may end in any state
          items:
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
          maxItems: 1000
          type:
            - array
            - "null"
        after_each:
          description: Arrays whose task with the same index must succeed first; without such a task, like after
          items:
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
          maxItems: 1000
          type:
            - array
            - "null"
        after_failure:
          description: Like after, but each must end without success; an array counts as failed if any of its tasks is
          items:
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
          maxItems: 1000
          type:
            - array
            - "null"
        after_single:
          description: Those dependencies that mean only the first task of an array, not the whole array
          items:
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
          maxItems: 1000
          type:
            - array
            - "null"
        append_output:
          description: Append to these files. Otherwise the first attempt truncates them
          type:
            - boolean
            - "null"
        array:
          description: "Job array, one task per index: comma-separated indices and FIRST-LAST:STEP ranges, optionally with %LIMIT on how many run at once"
          examples:
            - 0-99%10
          maxLength: 1024
          pattern: ^([0-9]{1,6}(-[0-9]{1,6})?(:[1-9][0-9]{0,5})?(,[0-9]{1,6}(-[0-9]{1,6})?(:[1-9][0-9]{0,5})?)*(%[1-9][0-9]{0,5})?)?$
          patternDescription: FIRST-LAST, such as 0-99, 0-98:2 for every second, 0-99%10 for ten at once, or a list such as 1,3,8-10
          type:
            - string
            - "null"
        begin:
          description: Earliest start (RFC 3339). Until then the task is queued, and its TTL does not count
          examples:
            - "2026-12-03T22:00:00Z"
          maxLength: 64
          pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9]))?$
          patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z
          type:
            - string
            - "null"
        checkpoint_every:
          description: How often the task checkpoints; used to choose preemption victims
          examples:
            - 15m
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
        class:
          description: Workload class
          enum:
            - training
            - inference
            - interactive
            - null
          type:
            - string
            - "null"
        command:
          description: The program and its arguments; no shell is involved
          items:
            pattern: ^[^\x00]*$
            patternDescription: a string without a zero byte
            type: string
          maxItems: 4096
          minItems: 1
          type: array
        cpus:
          description: CPU cores per member
          format: double
          minimum: 0
          type:
            - number
            - "null"
        deadline:
          description: Time by which the task should finish (RFC 3339); it is scheduled to meet this if possible
          examples:
            - "2026-12-03T08:00:00Z"
          maxLength: 64
          pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9]))?$
          patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z
          type:
            - string
            - "null"
        dir:
          description: "Working directory on the host; default: a new directory"
          maxLength: 4096
          type:
            - string
            - "null"
        env:
          description: Environment variables, KEY=VALUE. They are stored with the task, so use secrets for sensitive values
          items:
            pattern: ^[^=\x00]+=[^\x00]*$
            patternDescription: KEY=VALUE
            type: string
          maxItems: 4096
          type:
            - array
            - "null"
        error_file:
          description: Like output_file, for standard error alone
          maxLength: 4096
          pattern: ^([^%\x00]|%[0-9]{0,2}[jAatxuN%])*$
          patternDescription: a file name, with placeholders such as %j (task), %A (array), %a (index), %t (member), %x (name), %u (user), %N (host) or %%
          type:
            - string
            - "null"
        estimate:
          description: Expected run time; helps the task to be backfilled
          examples:
            - 2h
          maxLength: 32
          pattern: ^(0|(([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|([0-9]{1,3}(\.[0-9]{1,3})? ?([smhdw]|secs?|seconds?|mins?|minutes?|hrs?|hours?|days?|weeks?) ?){1,2}|([0-9]{1,3}-)?[0-9]{1,4}:[0-5][0-9]:[0-5][0-9]))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
        gpu_memory:
          description: GPU memory needed per GPU or slice
          examples:
            - 20GiB
          maxLength: 32
          pattern: ^(0|[0-9]{1,6}(\.[0-9]{1,3})? ?([KMGT]i?B?|B))?$
          patternDescription: a number and a unit, such as 512MiB, 20GiB or 80GB
          type:
            - string
            - "null"
        gpus:
          description: A count (2), a fraction (0.3, 1/7), a MIG profile (3g.40gb) or a memory size (20GiB), optionally with a GPU model (2:H100-80GB). 2..8 requests 2 and sets max to 8. Default 1; 0 for none
          examples:
            - 1/7
          maxLength: 256
          pattern: ^((0|(([1-9]|[1-5][0-9]|6[0-4])(x|\.\.([1-9]|[1-5][0-9]|6[0-4]))?|0?\.[0-9]{0,5}[1-9]0{0,3}|1/[2-9]|2/[3-9]|3/[4-9]|4/[5-9]|5/[6-9]|6/[7-9]|7/[89]|8/9|[1-9]/[1-9][0-9]{1,2}|1[0-5]/1[6-9]|1[0-9]/[2-9][0-9]|[1-9][0-9]/[1-9][0-9]{2}|[1-7]g\.[0-9]{1,3}gb([+-][a-z0-9.+-]+)?|([1-9][0-9]{0,5}(\.[0-9]{1,3})?|0\.[0-9]{0,2}[1-9]) ?[KMGT]i?B?))(:[A-Za-z0-9][A-Za-z0-9._+-]*(\|[A-Za-z0-9][A-Za-z0-9._+-]*)*)?)?$
          patternDescription: a count (2), a fraction (0.3, 1/7), a profile (3g.40gb) or a memory size (20GiB), optionally with a model (2:H100-80GB)
          type:
            - string
            - "null"
        grace:
          description: Grace period between SIGTERM and SIGKILL
          examples:
            - 10s
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
          patternDescription: a duration such as 30s, 1h30m or 2d
          type:
            - string
            - "null"
        hold:
          description: Submit the task held; it does not start until it is released
          type:
            - boolean
            - "null"
        image:
          description: Container image; without one the task runs as a process, or in the server's default image
          examples:
            - docker.io/library/python:3.12
          maxLength: 512
          pattern: ^([^\x00-\x20\x7f-][^\x00-\x20\x7f]*)?$
          patternDescription: an image such as docker.io/library/python:3.12
          type:
            - string
            - "null"
        isolation:
          description: "How a fraction of a GPU is isolated; default: MIG if the GPU supports it"
          enum:
            - mig
            - shared
            - any
            - null
          type:
            - string
            - "null"
        labels:
          additionalProperties:
            type: string
          description: Free-form labels, matched by idle exemptions
          maxProperties: 32
          type:
            - object
            - "null"
        limit_per_attempt:
          description: The time limit starts again whenever the task is requeued, except for a resize or a migration
          type:
            - boolean
            - "null"
        max:
          description: "Maximum GPUs per member, a count or a fraction; default: the request"
          examples:
            - "8"
          maxLength: 32
          pattern: ^([1-9]|[1-5][0-9]|6[0-4]|0?\.[0-9]{0,5}[1-9]0{0,3}|1/[2-9]|2/[3-9]|3/[4-9]|4/[5-9]|5/[6-9]|6/[7-9]|7/[89]|8/9|[1-9]/[1-9][0-9]{1,2}|1[0-5]/1[6-9]|1[0-9]/[2-9][0-9]|[1-9][0-9]/[1-9][0-9]{2})?$
          patternDescription: a number of GPUs (2) or a fraction of one (0.5, 1/7)
          type:
            - string
            - "null"
        max_runtime:
          description: "Time limit over all attempts, after which the task is stopped and fails; none for the longest that the pool allows. Default: the pool's default_run, or else none"
          examples:
            - 4h
          maxLength: 32
          pattern: ^(((([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|([0-9]{1,3}(\.[0-9]{1,3})? ?([smhdw]|secs?|seconds?|mins?|minutes?|hrs?|hours?|days?|weeks?) ?){1,2}|([0-9]{1,3}-)?[0-9]{1,4}:[0-5][0-9]:[0-5][0-9])|[0-9]{1,6}|[0-9]{1,3}-[0-9]{1,2}(:[0-5][0-9])?)|none|never|unlimited|UNLIMITED|infinite|INFINITE)?$
          patternDescription: a duration such as 4h, 1h30m or 2d; Slurm's 90 (minutes), 4:00:00 or 1-12:00:00; or none
          type:
            - string
            - "null"
        members:
          description: "Gang size: members start together or not at all, each with the requested GPUs"
          format: int64
          maximum: 16384
          minimum: 0
          type:
            - integer
            - "null"
        memory:
          description: Host memory per member
          examples:
            - 16GiB
          maxLength: 32
          pattern: ^(0|[0-9]{1,6}(\.[0-9]{1,3})? ?([KMGT]i?B?|B))?$
          patternDescription: a number and a unit, such as 512MiB, 20GiB or 80GB
          type:
            - string
            - "null"
        min:
          description: "Minimum GPUs per member, a count or a fraction; default: the request"
          examples:
            - "1"
          maxLength: 32
          pattern: ^([1-9]|[1-5][0-9]|6[0-4]|0?\.[0-9]{0,5}[1-9]0{0,3}|1/[2-9]|2/[3-9]|3/[4-9]|4/[5-9]|5/[6-9]|6/[7-9]|7/[89]|8/9|[1-9]/[1-9][0-9]{1,2}|1[0-5]/1[6-9]|1[0-9]/[2-9][0-9]|[1-9][0-9]/[1-9][0-9]{2})?$
          patternDescription: a number of GPUs (2) or a fraction of one (0.5, 1/7)
          type:
            - string
            - "null"
        min_runtime:
          description: If the task could start only with a lower time limit, to end before a booking or a reservation, that attempt gets the longest one of at least this
          examples:
            - 1h
          maxLength: 32
          pattern: ^(((([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|([0-9]{1,3}(\.[0-9]{1,3})? ?([smhdw]|secs?|seconds?|mins?|minutes?|hrs?|hours?|days?|weeks?) ?){1,2}|([0-9]{1,3}-)?[0-9]{1,4}:[0-5][0-9]:[0-5][0-9])|[0-9]{1,6}|[0-9]{1,3}-[0-9]{1,2}(:[0-5][0-9])?)|none|never|unlimited|UNLIMITED|infinite|INFINITE)?$
          patternDescription: a duration such as 4h, 1h30m or 2d; Slurm's 90 (minutes), 4:00:00 or 1-12:00:00; or none
          type:
            - string
            - "null"
        name:
          description: Display name; need not be unique
          maxLength: 256
          type:
            - string
            - "null"
        network:
          description: "Container network; default: set by the server"
          enum:
            - none
            - host
            - bridge
            - shared
            - null
          type:
            - string
            - "null"
        no_preempt:
          description: Make it non-preemptible; it then runs only within its guaranteed quota, or on GPUs guaranteed to no one
          type:
            - boolean
            - "null"
        no_share:
          description: Never share its GPUs or shrink it for other tasks
          type:
            - boolean
            - "null"
        on_end:
          description: Command to run when the task ends in any state, as a task without GPUs that has the same user, directory, environment and image
          items:
            pattern: ^[^\x00]*$
            patternDescription: a string without a zero byte
            type: string
          maxItems: 4096
          type:
            - array
            - "null"
        on_idle:
          description: "Action when its GPUs are idle: keep them, share them with the tenant's other tasks, park the task and lend them, yield (preempt it if tasks are queued), or stop it. Default: the pool's policy for its class"
          enum:
            - keep
            - share
            - park
            - yield
            - stop
            - null
          type:
            - string
            - "null"
        on_resize:
          description: With restart, the task checkpoints on a signal and may be restarted with another size or placement. By default only a GPU fraction is resized, in place
          enum:
            - restart
            - null
          type:
            - string
            - "null"
        output_file:
          description: "File for standard output and error, written as the task's user and relative to its directory. Placeholders: %j task, %A array, %a index, %t member, %x name, %u user, %N host. Not for containers"
          examples:
            - logs/%j.out
          maxLength: 4096
          pattern: ^([^%\x00]|%[0-9]{0,2}[jAatxuN%])*$
          patternDescription: a file name, with placeholders such as %j (task), %A (array), %a (index), %t (member), %x (name), %u (user), %N (host) or %%
          type:
            - string
            - "null"
        pool:
          description: "Pool to run in; default: the first pool"
          maxLength: 128
          type:
            - string
            - "null"
        priority:
          description: "Default: normal"
          enum:
            - high
            - normal
            - low
            - null
          type:
            - string
            - "null"
        requeue:
          description: "true: it may borrow idle GPUs that are kept for others, and is requeued when they are needed. false: never; default: true if it checkpoints or the pool says so"
          type:
            - boolean
            - "null"
        resize_signal:
          description: "Signal that announces such a restart; default: TERM"
          enum:
            - TERM
            - INT
            - HUP
            - USR1
            - USR2
            - null
          examples:
            - USR1
          type:
            - string
            - "null"
        retries:
          description: How many times to restart the task if it fails
          examples:
            - 3
          format: int64
          maximum: 100
          minimum: 0
          type:
            - integer
            - "null"
        scripts:
          description: Files that the command runs; a warning is added to the task's output if one differs when it starts
          items:
            $ref: "#/components/schemas/Script"
          maxItems: 8
          type:
            - array
            - "null"
        secrets:
          description: Environment variables from the tenant's secrets, as VARIABLE=NAME or NAME. They are resolved when the task starts and are not stored with it
          examples:
            - - HF_TOKEN
          items:
            type: string
          maxItems: 256
          type:
            - array
            - "null"
        shell:
          $ref: "#/components/schemas/Shell"
          description: The submitting shell on the server's machine. It is visible only to the task's program, and is deleted when the task ends
        signal:
          description: "Which processes get SIGTERM: all at once, or only the first. By default, those that handle it, and then the rest"
          enum:
            - all
            - leader
            - null
          type:
            - string
            - "null"
        split_output:
          description: Separate standard error from standard output in attach. Their relative order is then not guaranteed
          type:
            - boolean
            - "null"
        spread:
          description: Put each member of a gang on a host of its own if enough hosts have room. By default a gang takes as few hosts as possible
          type:
            - boolean
            - "null"
        stdin:
          description: Read standard input from attach (in a gang, the first member does). Such a task is not restarted once it has run
          type:
            - boolean
            - "null"
        tenant:
          description: Tenant to charge. Optional with a tenant's token; an admin may name any tenant
          maxLength: 128
          type:
            - string
            - "null"
        terminal:
          description: Run on a terminal of this size, COLUMNSxROWS; the class then defaults to interactive
          examples:
            - 80x24
          maxLength: 16
          type:
            - string
            - "null"
        timeout_requeues:
          description: How many times to requeue the task at its time limit, with a new limit, before it fails
          format: int64
          maximum: 1000
          minimum: 0
          type:
            - integer
            - "null"
        ttl:
          description: "Queue TTL, after which the task expires; default: the pool's; none for no limit"
          examples:
            - 1h
          maxLength: 32
          pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})|none)?$
          patternDescription: a duration such as 30s, 1h30m or 2d, or none
          type:
            - string
            - "null"
        volumes:
          description: Host directories to mount in the container; the server restricts which are allowed
          items:
            $ref: "#/components/schemas/Volume"
          maxItems: 64
          type:
            - array
            - "null"
        webhook:
          description: URL that gets a POST with the outcome when the task ends in any state. Internal addresses must be allowed by an admin
          examples:
            - https://hooks.example.org/gpupool
          maxLength: 2048
          pattern: ^(https?://[^\x00-\x20\x7f]+)?$
          patternDescription: a URL such as https://hooks.example.org/gpupool
          type:
            - string
            - "null"
      required:
        - command
      type: object
    Tenant:
      additionalProperties: false
      properties:
        affects:
          description: Those lines of warning that say whom the update makes worse off
          type: string
        configured:
          description: It or its group is defined in the server's configuration file, so it cannot be changed through the API
          type: boolean
        floor_gpus:
          description: "For the tenant models: the GPUs that are kept from other tasks"
          format: int64
          type: integer
        floor_problem:
          description: "For the tenant models: why jobs can take GPUs that the models need, and the remedy"
          type: string
        guarantee_gpus:
          description: Guaranteed quota in GPUs
          format: double
          type: number
        held:
          $ref: "#/components/schemas/Resources"
          description: The tenant's current allocation of the resources covered by limits
        held_gpus:
          format: double
          type: number
        limit_gpus:
          description: Quota limit in GPUs; 0 = no limit
          format: double
          type: number
        limits:
          $ref: "#/components/schemas/Resources"
          description: Further quota limits, if it has any
        max_running:
          description: 0 = no limit
          format: int64
          type: integer
        max_waiting:
          description: 0 = no limit
          format: int64
          type: integer
        name:
          type: string
        namesake_problem:
          description: Why the Unix user or group of its name is refused, and the remedy; only for callers who see all tenants
          type: string
        owner:
          description: The Unix user or group that it belongs to, as 'uid 1001' or 'gid 1001'; only for callers who see all tenants
          type: string
        problem:
          description: Why its entry in the configuration file was refused; it keeps its earlier quotas
          type: string
        reduced_guarantee_gpus:
          description: The guaranteed quota in force, if it is less than guarantee_gpus because all guarantees together exceed the GPUs in service
          format: double
          type: number
        running:
          description: Tasks that hold resources
          format: int64
          type: integer
        shared_account:
          description: process.default_user, if its tasks share that user with other tenants'; only for callers who see all tenants
          type: string
        team:
          description: The tenant's team, such as vision. The team's limits hold for it too, and the team has its guaranteed quota
          type: string
        team_problem:
          description: Why it is not in the team that the configuration has for it, and the remedy; only for callers who see all tenants
          type: string
        then:
          $ref: "#/components/schemas/TenantSpec"
          description: Its settings from that time on. They have an until of their own if others end later
        tokens:
          description: Number of API tokens
          format: int64
          type: integer
        until:
          description: When the next of its temporary settings ends
          format: date-time
          type: string
        waiting:
          format: int64
          type: integer
        warning:
          description: Whom the quotas hurt, what they will not do, and names that the server does not know, one per line; only in the response to an update
          type: string
        weight:
          format: double
          type: number
      required:
        - name
        - limit_gpus
        - guarantee_gpus
        - max_waiting
        - max_running
        - weight
        - tokens
        - held_gpus
        - waiting
        - running
      type: object
    TenantSpec:
      additionalProperties: false
      properties:
        default:
          description: End all temporary settings, and drop the quotas and weight that were set through the API, so that a tenant follows the defaults; no other field may be set
          type:
            - boolean
            - "null"
        expected:
          additionalProperties: {}
          description: The values that the client saw of the fields that it changes, by their keys in a tenant; a name of null means that it must not exist. If one differs now, the answer is 409, and nothing changes
          type:
            - object
            - "null"
        fields:
          description: "The only settings to change, separated by commas: limit_gpus, guarantee_gpus, max_waiting, max_running, weight, gpu_models, cpus, memory_mib or team. Default: those that differ from the settings in force"
          examples:
            - limit_gpus,weight
          maxLength: 256
          type:
            - string
            - "null"
        guarantee_gpus:
          description: "Guaranteed quota in GPUs: lent to others while unused, and reclaimed by preemption"
          format: double
          minimum: 0
          type:
            - number
            - "null"
        limit_gpus:
          description: "Quota limit: most GPUs held at once; 0 = no limit"
          format: double
          minimum: 0
          type:
            - number
            - "null"
        limits:
          $ref: "#/components/schemas/Resources"
          description: Quota limits on other resources. A value of 0 means no limit, except for a GPU model, where it forbids that model. If absent, the current limits are kept
        max_running:
          description: Most tasks that hold resources at once; 0 = no limit
          format: int64
          maximum: 9007199254740992
          minimum: 0
          type:
            - integer
            - "null"
        max_waiting:
          description: Most queued tasks; 0 = no limit
          format: int64
          maximum: 9007199254740992
          minimum: 0
          type:
            - integer
            - "null"
        team:
          description: The team that a tenant joins, such as vision; empty for none. If absent, its team is kept
          maxLength: 128
          type:
            - string
            - "null"
        until:
          description: When the changed settings return to what they were. Such a change also applies to an entry of the configuration file, and its end stops no task
          pattern: ^((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])$
          patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z
          type:
            - string
            - "null"
        weight:
          description: "Fair-share weight; default: 1"
          format: double
          minimum: 0
          type:
            - number
            - "null"
        zero_guarantee:
          description: "For the tenant models: a guarantee of 0 is meant, and turns the default floor off. If absent, the current choice is kept"
          type:
            - boolean
            - "null"
      type: object
    Term:
      additionalProperties: false
      properties:
        expires:
          description: New expiry; absent if the lease is lost (see reason), and for a task that is not being preempted
          format: date-time
          type: string
        id:
          format: int64
          minimum: 0
          type: integer
        reason:
          $ref: "#/components/schemas/Reason"
          description: Why it was not renewed; absent if it was
        recalled:
          description: "The lease is being preempted (see reason): release it before it expires. A task should checkpoint and exit"
          type: boolean
      required:
        - id
      type: object
    TimeLimit:
      additionalProperties: false
      properties:
        class:
          description: Absent for all classes
          type: string
        default_run:
          description: Time limit of training that states none
          type: string
        kind:
          description: Kind of GPU; absent for all
          type: string
        max_idle:
          type: string
        max_run:
          type: string
        tenants:
          description: Absent for all tenants
          items:
            type: string
          type:
            - array
            - "null"
      type: object
    Token:
      additionalProperties: false
      properties:
        tenant:
          type: string
        token:
          description: Shown only once
          type: string
      required:
        - tenant
        - token
      type: object
    TokenInfo:
      additionalProperties: false
      properties:
        created:
          format: date-time
          type: string
        creator:
          description: The user who made this key for themselves. It outlives their account
          type: string
        expired:
          type: boolean
        expires:
          description: Absent if the token never expires
          format: date-time
          type: string
        id:
          type: string
        last_used:
          description: Last use on this server, at least to the hour; absent if none is known
          format: date-time
          type: string
        limits:
          $ref: "#/components/schemas/TokenLimits"
          description: Model allowlist and rate limits; only for tokens with the inference role
        name:
          type: string
        old_until:
          description: Until when the value before the last rotation stays valid
          format: date-time
          type: string
        read_only:
          type: boolean
        role:
          enum:
            - inference
            - viewer
            - tenant
            - operator
            - admin
          type: string
        rotated:
          format: date-time
          type: string
        spent_this_month:
          format: int64
          type: integer
        spent_today:
          description: Tokens that a key with an allowance has used, in UTC
          format: int64
          type: integer
        tenant:
          description: Absent if the token belongs to no tenant
          type: string
        unused_since:
          description: Set instead of last_used if the token is older than the record of uses, which begins then
          format: date-time
          type: string
      required:
        - id
        - role
        - created
      type: object
    TokenLimits:
      additionalProperties: false
      properties:
        models:
          description: The only models that it may call, by name or alias
          items:
            type: string
          maxItems: 1000
          type:
            - array
            - "null"
        requests_per_minute:
          description: Maximum requests per minute for this API token
          format: int64
          maximum: 1000000000
          minimum: 0
          type:
            - integer
            - "null"
        tokens_per_day:
          description: Its allowance of prompt and output tokens for each day, in UTC
          format: int64
          maximum: 1000000000000000
          minimum: 0
          type:
            - integer
            - "null"
        tokens_per_minute:
          description: Maximum prompt and output tokens per minute for this API token
          format: int64
          maximum: 1000000000
          minimum: 0
          type:
            - integer
            - "null"
        tokens_per_month:
          description: The same for each calendar month
          format: int64
          maximum: 1000000000000000
          minimum: 0
          type:
            - integer
            - "null"
      type: object
    TokenSpec:
      additionalProperties: false
      properties:
        expires_in:
          description: "Lifetime: a duration, or never; default: 2160h (90 days)"
          examples:
            - 720h
          maxLength: 32
          pattern: ^(([1-9][0-9]{0,4}|[0-9]{1,5}\.[0-9]{1,3})(s|m|h)([0-9]{1,2}m)?([0-9]{1,2}s)?|never)?$
          patternDescription: a duration such as 12h or 2160h, or never
          type:
            - string
            - "null"
        key:
          description: An existing API key to use as the secret, of 16 to 1,024 characters; only for admins and the inference role
          type:
            - string
            - "null"
        limits:
          $ref: "#/components/schemas/TokenLimits"
          description: Model allowlist and rate limits; only for tokens with the inference role
        name:
          description: Name that says what the token is for
          examples:
            - ci
          maxLength: 128
          type:
            - string
            - "null"
        read_only:
          description: Only read requests are allowed
          type:
            - boolean
            - "null"
        role:
          description: "inference: calls models, and nothing else. viewer: read-only. tenant: also submits and manages its tenant's tasks. operator: manages all tenants' tasks and the pools. admin: also manages tenants and tokens"
          enum:
            - inference
            - viewer
            - tenant
            - operator
            - admin
          type: string
        tenant:
          description: Tenant that the token belongs to. Required for the tenant role. The inference role defaults to the tenant named default. Optional for a viewer, which then sees only that tenant
          maxLength: 128
          type:
            - string
            - "null"
      required:
        - role
      type: object
    TokenUpdate:
      additionalProperties: false
      properties:
        expected:
          additionalProperties: {}
          description: The values that the client saw of the fields that it changes, by their keys in a token's limits. If one differs now, the answer is 409, and nothing changes
          type:
            - object
            - "null"
        expires_in:
          description: "Lifetime from now: a duration, or never; default: unchanged"
          examples:
            - 720h
          maxLength: 32
          pattern: ^(([1-9][0-9]{0,4}|[0-9]{1,5}\.[0-9]{1,3})(s|m|h)([0-9]{1,2}m)?([0-9]{1,2}s)?|never)?$
          patternDescription: a duration such as 12h or 2160h, or never
          type:
            - string
            - "null"
        models:
          description: The only models that it may call; an empty list allows all
          items:
            type: string
          maxItems: 1000
          type:
            - array
            - "null"
        requests_per_minute:
          description: Maximum requests per minute; 0 removes the limit
          format: int64
          maximum: 1000000000
          minimum: 0
          type:
            - integer
            - "null"
        tokens_per_day:
          description: Its allowance for each day, in UTC; 0 removes it
          format: int64
          maximum: 1000000000000000
          minimum: 0
          type:
            - integer
            - "null"
        tokens_per_minute:
          description: Maximum prompt and output tokens per minute; 0 removes the limit
          format: int64
          maximum: 1000000000
          minimum: 0
          type:
            - integer
            - "null"
        tokens_per_month:
          description: The same for each calendar month
          format: int64
          maximum: 1000000000000000
          minimum: 0
          type:
            - integer
            - "null"
      type: object
    Uncordoned:
      additionalProperties: false
      properties:
        gpus:
          description: The new state of each GPU that was not refused
          items:
            $ref: "#/components/schemas/GPU"
          type: array
        refused:
          description: Why each of the others was
          items:
            type: string
          type:
            - array
            - "null"
      required:
        - gpus
      type: object
    UsageList:
      additionalProperties: false
      properties:
        by_key:
          description: The items summed over all models
          items:
            $ref: "#/components/schemas/KeyUsage"
          type:
            - array
            - "null"
        by_model:
          description: The items summed over all keys and tenants
          items:
            $ref: "#/components/schemas/KeyUsage"
          type:
            - array
            - "null"
        incomplete:
          description: What the server lacks of the period that was asked for; absent if the answer is complete
          type: string
        items:
          items:
            $ref: "#/components/schemas/KeyUsage"
          type: array
      required:
        - items
      type: object
    Use:
      additionalProperties: false
      properties:
        compute:
          description: Compute utilisation of the slice, 0 to 1; negative if unknown
          format: double
          type: number
        memory_mib:
          description: GPU memory in use; negative if unknown
          format: int64
          type: integer
        processes:
          description: Number of processes on the slice; negative if unknown
          format: int64
          type: integer
      required:
        - compute
        - memory_mib
        - processes
      type: object
    UseHistory:
      additionalProperties: false
      properties:
        points:
          description: Oldest first; periods without samples are left out
          items:
            $ref: "#/components/schemas/UsePoint"
          type: array
        step_s:
          description: Seconds that each point covers
          format: double
          type: number
      required:
        - step_s
        - points
      type: object
    UsePoint:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        compute:
          description: Mean compute utilisation of the task's slices, 0 to 1; negative if unknown
          format: double
          type: number
        memory_mib:
          description: Peak memory on all its GPUs together; negative if unknown
          format: int64
          type: integer
      required:
        - at
        - compute
        - memory_mib
      type: object
    Verdict:
      additionalProperties: false
      properties:
        at:
          format: date-time
          type: string
        by:
          type: string
        do:
          enum:
            - cordon
            - drain
            - broken
          type: string
        precaution:
          description: Only another GPU's fault caused it, so uncordon lifts it until the next such fault
          type: boolean
        why:
          type: string
      required:
        - do
        - by
        - at
      type: object
    Volume:
      additionalProperties: false
      properties:
        read_only:
          type:
            - boolean
            - "null"
        source:
          description: Absolute path on the host
          examples:
            - /data/sets
          maxLength: 4096
          pattern: ^(/[^/:\x00]+)*$
          patternDescription: an absolute path without colons
          type: string
        target:
          description: "Absolute path in the container; default: the same as on the host"
          examples:
            - /data
          maxLength: 4096
          pattern: ^(/[^/:\x00]+)*$
          patternDescription: an absolute path without colons
          type:
            - string
            - "null"
      required:
        - source
      type: object
    Webhook:
      additionalProperties: false
      properties:
        error:
          description: Why it failed
          type: string
        host:
          type: string
        state:
          description: waiting until the task ends, then pending until it is delivered or given up
          enum:
            - waiting
            - pending
            - delivered
            - failed
          type: string
      required:
        - host
        - state
      type: object
  securitySchemes:
    token:
      scheme: bearer
      type: http
info:
  description: "The API of gpupool, a GPU scheduler and model gateway. Every request is authenticated with a gpupool token, an OIDC token or a client certificate. Permissions follow the caller's role: a viewer reads, a tenant submits and manages its own tasks, an operator manages all tenants' tasks and the pools, and an admin also manages tenants and tokens. A tenant sees only its own resources. Errors are RFC 9457 problem details with a machine-readable code: 422 if a request violates this schema, 409 if it contradicts itself or the current state. Lists are paginated: pass next as after, until a page has no next."
  title: gpupool
  version: "1"
openapi: 3.1.0
paths:
  /v1/audit:
    get:
      description: "For admins only. One JSON object per line, oldest first: every mutating request and every rejected one. Only this server's entries are included. The header Gpupool-Incomplete says what is missing of the period."
      operationId: get-audit
      parameters:
        - description: "Start of the period: an RFC 3339 time, or a duration ago"
          explode: false
          in: query
          name: since
          schema:
            description: "Start of the period: an RFC 3339 time, or a duration ago"
            examples:
              - 24h
            maxLength: 64
            pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
            patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z, or how long ago, such as 24h
            type: string
        - description: End of the period, in the same forms
          explode: false
          in: query
          name: until
          schema:
            description: End of the period, in the same forms
            maxLength: 64
            pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
            patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z, or how long ago, such as 24h
            type: string
        - description: Only requests from this tenant
          explode: false
          in: query
          name: tenant
          schema:
            description: Only requests from this tenant
            maxLength: 128
            type: string
        - description: Only requests from this token or user ID
          explode: false
          in: query
          name: by
          schema:
            description: Only requests from this token or user ID
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/x-ndjson:
              schema:
                type: string
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Export the audit log
      tags:
        - audit
  /v1/booking-outlook:
    get:
      operationId: booking-outlook
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/BookingOutlook"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Count the GPUs that tasks and bookings take in each hour of the next week
      tags:
        - bookings
  /v1/bookings:
    get:
      description: All callers see all bookings, so that they can plan around them.
      operationId: list-bookings
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageBooking"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List bookings by start time
      tags:
        - bookings
    post:
      description: For tenants, operators and admins.
      operationId: make-booking
      parameters:
        - description: Repeating a request with the same key and body returns the same task, lease or booking; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the same task, lease or booking; another body is a conflict
            maxLength: 256
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/BookingSpec"
        required: true
      responses:
        "201":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Booking"
          description: Created
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Reserve GPUs in advance
      tags:
        - bookings
  /v1/bookings/{id}:
    delete:
      description: For tenants, operators and admins.
      operationId: delete-booking
      parameters:
        - description: ID of the booking
          in: path
          name: id
          required: true
          schema:
            description: ID of the booking
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Cancel a booking
      tags:
        - bookings
  /v1/ended-tasks:
    get:
      description: For tenants, operators and admins.
      operationId: list-ended-tasks
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageEndedTask"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the ended tasks that have files on the server, with their sizes
      tags:
        - tasks
  /v1/ended-tasks/remove:
    post:
      description: For tenants, operators and admins.
      operationId: remove-tasks
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/Removal"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Removed"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Delete ended tasks, with their logs and working directories
      tags:
        - tasks
  /v1/events:
    get:
      description: "Server-sent events: id is the sequence number, event is the kind, and data is an Event. The kind gap means that some requested events are no longer retained."
      operationId: events
      parameters:
        - description: "Resume after this sequence number, as far as events are retained; default: from now"
          explode: false
          in: query
          name: after
          schema:
            description: "Resume after this sequence number, as far as events are retained; default: from now"
            maxLength: 20
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
        - description: Like after, and takes precedence; sent by reconnecting clients
          in: header
          name: Last-Event-ID
          schema:
            description: Like after, and takes precedence; sent by reconnecting clients
            maxLength: 20
            type: string
        - description: Only this task's events
          explode: false
          in: query
          name: task
          schema:
            description: Only this task's events
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Keep streaming new events; if false, the response ends after the past ones
          explode: false
          in: query
          name: follow
          schema:
            default: true
            description: Keep streaming new events; if false, the response ends after the past ones
            type: boolean
      responses:
        "200":
          content:
            text/event-stream:
              schema:
                type: string
              x-data-schema:
                $ref: "#/components/schemas/Event"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Stream events
      tags:
        - events
  /v1/gpus:
    get:
      operationId: list-gpus
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
        - explode: false
          in: query
          name: host
          schema:
            maxLength: 256
            type: string
        - explode: false
          in: query
          name: pool
          schema:
            maxLength: 128
            type: string
        - explode: false
          in: query
          name: health
          schema:
            enum:
              - ok
              - suspect
              - cordoned
              - draining
              - drained
              - broken
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageGPU"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List GPUs with their slices and capabilities
      tags:
        - pool
  /v1/gpus/cordon:
    post:
      description: For operators and admins.
      operationId: cordon-gpus
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/GPUNames"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Uncordoned"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Cordon several GPUs in one step
      tags:
        - pool
  /v1/gpus/drain:
    post:
      description: For operators and admins.
      operationId: drain-gpus
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/GPUNames"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Uncordoned"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Drain several GPUs in one step, so that no task restarts on one of them
      tags:
        - pool
  /v1/gpus/uncordon:
    post:
      description: For operators and admins.
      operationId: uncordon-gpus
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/GPUNames"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Uncordoned"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Uncordon several GPUs in one step, so that a task that needs them all keeps its place
      tags:
        - pool
  /v1/gpus/{gpu}:
    get:
      operationId: get-gpu
      parameters:
        - description: Number or UUID of the GPU
          in: path
          name: gpu
          required: true
          schema:
            description: Number or UUID of the GPU
            examples:
              - "3"
            maxLength: 128
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/GPU"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show a GPU with its slices and capabilities
      tags:
        - pool
  /v1/gpus/{gpu}/cordon:
    post:
      description: For operators and admins.
      operationId: cordon-gpu
      parameters:
        - description: Number or UUID of the GPU
          in: path
          name: gpu
          required: true
          schema:
            description: Number or UUID of the GPU
            examples:
              - "3"
            maxLength: 128
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/GPUReason"
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/GPU"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Mark a GPU unschedulable; running tasks continue
      tags:
        - pool
  /v1/gpus/{gpu}/drain:
    post:
      description: For operators and admins.
      operationId: drain-gpu
      parameters:
        - description: Number or UUID of the GPU
          in: path
          name: gpu
          required: true
          schema:
            description: Number or UUID of the GPU
            examples:
              - "3"
            maxLength: 128
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/GPUReason"
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/GPU"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: "Drain a GPU: its tasks are stopped within their grace period and requeued, and its leases cannot be renewed"
      tags:
        - pool
  /v1/gpus/{gpu}/uncordon:
    post:
      description: For operators and admins.
      operationId: uncordon-gpu
      parameters:
        - description: Number or UUID of the GPU
          in: path
          name: gpu
          required: true
          schema:
            description: Number or UUID of the GPU
            examples:
              - "3"
            maxLength: 128
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/GPUReason"
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/GPU"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Make a cordoned or drained GPU schedulable again, unless it is unhealthy itself
      tags:
        - pool
  /v1/hosts:
    get:
      operationId: list-hosts
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageHost"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List hosts
      tags:
        - pool
  /v1/hosts/{host}:
    delete:
      description: For operators and admins.
      operationId: delete-host
      parameters:
        - description: Its name
          in: path
          name: host
          required: true
          schema:
            description: Its name
            maxLength: 256
            type: string
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Remove an unreachable host and requeue its tasks
      tags:
        - pool
  /v1/leases:
    get:
      operationId: list-leases
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
        - description: "As for tasks; default: active"
          explode: true
          in: query
          name: state
          schema:
            description: "As for tasks; default: active"
            items:
              pattern: ^(active|queued|starting|running|yielding|parked|succeeded|failed|cancelled|expired)(,(active|queued|starting|running|yielding|parked|succeeded|failed|cancelled|expired))*$
              patternDescription: active, or comma-separated task states
              type: string
            type:
              - array
              - "null"
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageLease"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List leases by ID
      tags:
        - leases
    post:
      description: For tenants, operators and admins.
      operationId: create-lease
      parameters:
        - description: Repeating a request with the same key and body returns the same task, lease or booking; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the same task, lease or booking; another body is a conflict
            maxLength: 256
            type: string
        - description: "W3C Trace Context: the task's trace joins this one, and its process gets it as TRACEPARENT. A malformed value is ignored"
          in: header
          name: Traceparent
          schema:
            description: "W3C Trace Context: the task's trace joins this one, and its process gets it as TRACEPARENT. A malformed value is ignored"
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/LeaseSpec"
        required: true
      responses:
        "201":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Lease"
          description: Created
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Request a lease on GPUs for an external program
      tags:
        - leases
  /v1/leases/renew:
    post:
      description: For tenants, operators and admins.
      operationId: renew-leases
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/Renewals"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Renewed"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Renew several leases or tasks, report their load, and learn which are being preempted
      tags:
        - leases
  /v1/leases/{id}:
    delete:
      description: For tenants, operators and admins.
      operationId: release-lease
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Epoch of the lease; required once it is granted
          explode: false
          in: query
          name: epoch
          schema:
            description: Epoch of the lease; required once it is granted
            format: int32
            maximum: 2147483647
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Lease"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Release a lease, or cancel a queued one
      tags:
        - leases
    get:
      operationId: get-lease
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: "Long poll: respond when the condition is met, or after this time (at most 1m) with the current state"
          explode: false
          in: query
          name: wait
          schema:
            description: "Long poll: respond when the condition is met, or after this time (at most 1m) with the current state"
            examples:
              - 30s
            maxLength: 32
            pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
            patternDescription: a duration such as 30s, 1h30m or 2d
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Lease"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show a lease, optionally waiting until it is granted or has ended
      tags:
        - leases
  /v1/leases/{id}/renew:
    post:
      description: For tenants, operators and admins.
      operationId: renew-lease
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/Renewal"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Lease"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Renew a lease for another TTL
      tags:
        - leases
  /v1/map:
    get:
      operationId: get-map
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Map"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show all GPUs and their slices in a compact form
      tags:
        - pool
  /v1/model-activity:
    get:
      operationId: model-activity
      parameters:
        - description: Length of the timeline, and period of the summaries
          explode: false
          in: query
          name: minutes
          schema:
            default: 5
            description: Length of the timeline, and period of the summaries
            format: int64
            maximum: 60
            minimum: 1
            type: integer
        - description: List only the requests that were slow, failed or were refused
          explode: false
          in: query
          name: only_bad
          schema:
            description: List only the requests that were slow, failed or were refused
            type: boolean
        - description: List only the requests for this model, selector or alias
          explode: false
          in: query
          name: model
          schema:
            description: List only the requests for this model, selector or alias
            maxLength: 256
            type: string
        - description: List only the requests with all these words in the names or aliases of their model and selector
          explode: false
          in: query
          name: search
          schema:
            description: List only the requests with all these words in the names or aliases of their model and selector
            maxLength: 1024
            type: string
        - description: List only the requests with this X-Request-Id
          explode: false
          in: query
          name: id
          schema:
            description: List only the requests with this X-Request-Id
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/ModelActivity"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show which models were awake on which GPU, and their latest requests
      tags:
        - models
  /v1/model-export:
    get:
      description: For operators and admins.
      operationId: export-models
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/ModelExport"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Export the models' definitions, without secrets' values
      tags:
        - models
  /v1/model-files:
    get:
      description: For operators and admins.
      operationId: model-files
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/ModelFileUses"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the downloaded files that each revision uses
      tags:
        - models
  /v1/model-host:
    get:
      description: For operators and admins.
      operationId: model-host
      parameters:
        - description: "Default: the first"
          explode: false
          in: query
          name: pool
          schema:
            description: "Default: the first"
            maxLength: 128
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/ModelHost"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show where the engines of a new model would run
      tags:
        - models
  /v1/model-requests:
    get:
      description: One ModelRequest per line, in the order in which they ended. A tenant sees only its own. The header Gpupool-Incomplete says what is missing of the period.
      operationId: model-requests
      parameters:
        - description: "Start of the period: an RFC 3339 time, or a duration ago"
          explode: false
          in: query
          name: since
          schema:
            description: "Start of the period: an RFC 3339 time, or a duration ago"
            examples:
              - 24h
            maxLength: 64
            pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
            patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z, or how long ago, such as 24h
            type: string
      responses:
        "200":
          content:
            application/x-ndjson:
              schema:
                type: string
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Export the request log
      tags:
        - models
  /v1/model-usage:
    get:
      description: A tenant sees its own keys, and an inference key sees itself. Without a period, the totals are of all time.
      operationId: model-usage
      parameters:
        - description: "Start of the period: an RFC 3339 time, or a duration ago"
          explode: false
          in: query
          name: since
          schema:
            description: "Start of the period: an RFC 3339 time, or a duration ago"
            examples:
              - 24h
            maxLength: 64
            pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
            patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z, or how long ago, such as 24h
            type: string
        - description: End of the period, in the same forms
          explode: false
          in: query
          name: until
          schema:
            description: End of the period, in the same forms
            maxLength: 64
            pattern: ^(((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)T([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]([01][0-9]|2[0-3]):[0-5][0-9])|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
            patternDescription: a time in RFC 3339, such as 2026-12-03T08:00:00Z, or how long ago, such as 24h
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/UsageList"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the use of each model by each key
      tags:
        - models
  /v1/models:
    get:
      description: Each alias has an entry of its own, and unlisted models have none.
      operationId: list-models
      parameters:
        - description: "manage: one entry for each model, unlisted ones too, and none for aliases"
          in: header
          name: Gpupool-View
          schema:
            description: "manage: one entry for each model, unlisted ones too, and none for aliases"
            maxLength: 32
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/ModelList"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the models that the caller may use, as OpenAI's API does
      tags:
        - models
    put:
      description: For operators and admins. Clients call it through OpenAI's and Anthropic's APIs at /v1, and reach its engine's other routes below /models/NAME/.
      operationId: put-model
      parameters:
        - description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
            maxLength: 256
            type: string
        - description: Only check the model
          explode: false
          in: query
          name: dry_run
          schema:
            description: Only check the model
            type: boolean
        - description: "Replace no model: the answer is 409 if one has this name"
          explode: false
          in: query
          name: only_new
          schema:
            description: "Replace no model: the answer is 409 if one has this name"
            type: boolean
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/ModelSpec"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Add or replace a model
      tags:
        - models
  /v1/models/{model}:
    delete:
      description: For operators and admins.
      operationId: delete-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/ModelGone"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Remove a model
      tags:
        - models
    get:
      operationId: get-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show a model
      tags:
        - models
  /v1/models/{model}/load:
    post:
      description: For operators and admins. It returns at once. The model's field loading is set until it is awake or has failed.
      operationId: load-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
        - description: Give a change or a download that has failed another trial; if false, load the revision that is served
          explode: false
          in: query
          name: retry
          schema:
            default: true
            description: Give a change or a download that has failed another trial; if false, load the revision that is served
            type: boolean
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Start or wake a model
      tags:
        - models
  /v1/models/{model}/logs:
    get:
      description: For operators and admins.
      operationId: model-logs
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
        - description: Only the lines that have each of these words, in any case. The whole log is searched, and tail counts matches. Not with follow
          explode: false
          in: query
          name: search
          schema:
            description: Only the lines that have each of these words, in any case. The whole log is searched, and tail counts matches. Not with follow
            maxLength: 256
            type: string
        - description: Keep sending new output, also of engines that start later
          explode: false
          in: query
          name: follow
          schema:
            description: Keep sending new output, also of engines that start later
            type: boolean
        - description: Only the last lines; 0 means all, and -1 none
          explode: false
          in: query
          name: tail
          schema:
            description: Only the last lines; 0 means all, and -1 none
            format: int64
            maximum: 9007199254740992
            minimum: -1
            type: integer
      responses:
        "200":
          content:
            text/plain:
              schema:
                type: string
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Read the output of a model's engines
      tags:
        - models
  /v1/models/{model}/restart:
    post:
      description: For operators and admins.
      operationId: restart-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Replace a model's engines, successor first
      tags:
        - models
  /v1/models/{model}/running:
    get:
      description: A tenant sees only its own.
      operationId: running-requests
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/RunningRequests"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the requests that a model is answering
      tags:
        - models
  /v1/models/{model}/sleep:
    post:
      description: For operators and admins. It returns at once. Engines that cannot sleep, or lack the host memory, stay awake. doctor --run uses it.
      operationId: sleep-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
        - description: Keep no copy of the weights, if the engine can reload them
          explode: false
          in: query
          name: disk
          schema:
            description: Keep no copy of the weights, if the engine can reload them
            type: boolean
        - description: Like disk, and the next wake uses this --load-format of vLLM, so that it can be timed
          explode: false
          in: query
          name: loader
          schema:
            description: Like disk, and the next wake uses this --load-format of vLLM, so that it can be timed
            enum:
              - auto
              - instanttensor
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Put a model's idle engines to sleep
      tags:
        - models
  /v1/models/{model}/undo:
    post:
      description: For operators and admins.
      operationId: undo-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
        - description: "Number of the revision; default: revert the last change, also of a setting that applies at once"
          explode: false
          in: query
          name: to
          schema:
            description: "Number of the revision; default: revert the last change, also of a setting that applies at once"
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Number of the latest revision that the caller saw. If there is a later one, the answer is 409
          explode: false
          in: query
          name: latest
          schema:
            description: Number of the latest revision that the caller saw. If there is a later one, the answer is 409
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Revert a model's last change, or return to a revision
      tags:
        - models
  /v1/models/{model}/unload:
    post:
      description: For operators and admins. It returns at once. The next request starts the model again.
      operationId: unload-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
        - description: End its running requests with an error. A pinned model, an adapter or a removed model loses only those
          explode: false
          in: query
          name: force
          schema:
            description: End its running requests with an error. A pinned model, an adapter or a removed model loses only those
            type: boolean
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Stop a model's engines once their requests have finished
      tags:
        - models
  /v1/models/{model}/update:
    post:
      description: For operators and admins.
      operationId: update-model
      parameters:
        - description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
          in: path
          name: model
          required: true
          schema:
            description: Name or alias of the model; a slash in it is written %2F, and the names . and .. follow %20
            maxLength: 256
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/ModelUpdate"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Model"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Change some fields of a model and keep the others
      tags:
        - models
  /v1/next-gpu:
    get:
      operationId: next-gpu
      parameters:
        - description: "Default: the pool of a submission that names none"
          explode: false
          in: query
          name: pool
          schema:
            description: "Default: the pool of a submission that names none"
            maxLength: 128
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/NextGPU"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Estimate when the caller would get one more GPU
      tags:
        - tasks
  /v1/pools:
    get:
      operationId: list-pools
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PagePool"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List pools in their order
      tags:
        - pool
  /v1/pools/{name}/mode:
    put:
      description: For operators and admins.
      operationId: set-pool-mode
      parameters:
        - in: path
          name: name
          required: true
          schema:
            maxLength: 128
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/PoolMode"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Pool"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Set a pool's mode, overriding the configuration until the mode there changes
      tags:
        - pool
  /v1/pools/{name}/shadow:
    get:
      description: The same as the field shadow of list-pools.
      operationId: pool-shadow
      parameters:
        - in: path
          name: name
          required: true
          schema:
            maxLength: 128
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Shadow"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show what a pool would allocate in dynamic mode
      tags:
        - pool
  /v1/rejected-pods:
    get:
      operationId: rejected-pods
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/RejectedPodsList"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the Kubernetes pods that cannot be queued
      tags:
        - tasks
  /v1/report:
    get:
      description: Grouped by pool, tenant, team, day (UTC), or tenant and kind of GPU. A tenant sees only its own tasks, and its team's total. The last 25 months are retained.
      operationId: report
      parameters:
        - description: "First day (UTC); default: the earliest with data"
          explode: false
          in: query
          name: from
          schema:
            description: "First day (UTC); default: the earliest with data"
            examples:
              - "2026-11-01"
            maxLength: 10
            pattern: ^((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)?$
            patternDescription: a day such as 2026-11-30
            type: string
        - description: "Last day, inclusive; default: today"
          explode: false
          in: query
          name: to
          schema:
            description: "Last day, inclusive; default: today"
            examples:
              - "2026-11-30"
            maxLength: 10
            pattern: ^((19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))|(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29)?$
            patternDescription: a day such as 2026-11-30
            type: string
        - description: How rows are grouped
          explode: false
          in: query
          name: by
          schema:
            default: pool
            description: How rows are grouped
            enum:
              - pool
              - tenant
              - day
              - kind
              - team
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Report"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Report allocated GPU time, compared with static allocation for the same tasks
      tags:
        - pool
  /v1/rollout:
    delete:
      description: For operators and admins.
      operationId: stop-rollout
      parameters:
        - description: Keep the modes that it has set
          explode: false
          in: query
          name: keep
          schema:
            description: Keep the modes that it has set
            type: boolean
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Rollout"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Stop the rollout, and roll back or keep its changes
      tags:
        - pool
    get:
      description: For callers who see all tenants.
      operationId: get-rollout
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Rollout"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show the running rollout, else the last one
      tags:
        - pool
    post:
      description: For operators and admins.
      operationId: start-rollout
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/RolloutSpec"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Rollout"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Change the mode of pools or tenants in stages, with automatic rollback
      tags:
        - pool
  /v1/session:
    delete:
      description: It does nothing for any other credential. To revoke an API token, use revoke-token.
      operationId: end-session
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Sign out of the web UI's session that makes this request
      tags:
        - tokens
    post:
      description: For tenants, operators and admins.
      operationId: open-session
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Session"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Create a single-use sign-in link for the web UI, or exchange one for a session token
      tags:
        - tokens
  /v1/slurm:
    get:
      operationId: get-slurm-site
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/SlurmSite"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show the node types, and the aliases that Slurm's commands apply
      tags:
        - pool
  /v1/task-overview:
    get:
      description: Users of the server's machine also get other tenants' unfinished tasks, redacted, unless queue.private is set.
      operationId: task-overview
      parameters:
        - description: "return=minimal: shorten a task's commands to 4 KiB and its labels to 1 KiB, ending in …, and omit its volumes"
          in: header
          name: Prefer
          schema:
            description: "return=minimal: shorten a task's commands to 4 KiB and its labels to 1 KiB, ending in …, and omit its volumes"
            type: string
        - description: Only these states, repeated or comma-separated; active means all unfinished ones
          explode: true
          in: query
          name: state
          schema:
            description: Only these states, repeated or comma-separated; active means all unfinished ones
            items:
              pattern: ^(active|queued|starting|running|yielding|parked|succeeded|failed|cancelled|expired)(,(active|queued|starting|running|yielding|parked|succeeded|failed|cancelled|expired))*$
              patternDescription: active, or comma-separated task states
              type: string
            type:
              - array
              - "null"
        - explode: false
          in: query
          name: tenant
          schema:
            maxLength: 128
            type: string
        - explode: false
          in: query
          name: pool
          schema:
            maxLength: 128
            type: string
        - description: Words that must all occur in the ID, tenant, user, name or command
          explode: false
          in: query
          name: search
          schema:
            description: Words that must all occur in the ID, tenant, user, name or command
            maxLength: 256
            type: string
        - description: Only the tasks of this array, each in a row of its own
          explode: false
          in: query
          name: array
          schema:
            description: Only the tasks of this array, each in a row of its own
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Most rows in each list; it has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 25
            description: Most rows in each list; it has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: "Leave out the tasks that other members of the tenant have submitted: other Unix users, tokens or people who sign in"
          explode: false
          in: query
          name: mine
          schema:
            description: "Leave out the tasks that other members of the tenant have submitted: other Unix users, tokens or people who sign in"
            type: boolean
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/TaskOverview"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List running, queued and ended tasks, with each array in one row
      tags:
        - tasks
  /v1/tasks:
    get:
      operationId: list-tasks
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            pattern: ^[0-9]{0,18}$
            patternDescription: the cursor next from the previous page
            type: string
        - description: "return=minimal: shorten a task's commands to 4 KiB and its labels to 1 KiB, ending in …, and omit its volumes"
          in: header
          name: Prefer
          schema:
            description: "return=minimal: shorten a task's commands to 4 KiB and its labels to 1 KiB, ending in …, and omit its volumes"
            type: string
        - description: Only these states, repeated or comma-separated; active means all unfinished ones
          explode: true
          in: query
          name: state
          schema:
            description: Only these states, repeated or comma-separated; active means all unfinished ones
            items:
              pattern: ^(active|queued|starting|running|yielding|parked|succeeded|failed|cancelled|expired)(,(active|queued|starting|running|yielding|parked|succeeded|failed|cancelled|expired))*$
              patternDescription: active, or comma-separated task states
              type: string
            type:
              - array
              - "null"
        - explode: false
          in: query
          name: tenant
          schema:
            maxLength: 128
            type: string
        - explode: false
          in: query
          name: pool
          schema:
            maxLength: 128
            type: string
        - explode: false
          in: query
          name: name
          schema:
            maxLength: 256
            type: string
        - description: Words that must all occur in the ID, tenant, user, name or command
          explode: false
          in: query
          name: search
          schema:
            description: Words that must all occur in the ID, tenant, user, name or command
            maxLength: 256
            type: string
        - description: Only the tasks that the token with this ID has submitted, directly or through other tasks
          explode: false
          in: query
          name: token
          schema:
            description: Only the tasks that the token with this ID has submitted, directly or through other tasks
            maxLength: 64
            type: string
        - description: "Order by ID: oldest or newest first"
          explode: false
          in: query
          name: order
          schema:
            default: asc
            description: "Order by ID: oldest or newest first"
            enum:
              - asc
              - desc
            type: string
        - description: Only these tasks, repeated; the first task of an array stands for all of it
          explode: true
          in: query
          name: id
          schema:
            description: Only these tasks, repeated; the first task of an array stands for all of it
            items:
              format: int64
              maximum: 9007199254740992
              minimum: 0
              type: integer
            maxItems: 10000
            type:
              - array
              - "null"
        - description: Only tasks that had not ended before this time
          explode: false
          in: query
          name: since
          schema:
            description: Only tasks that had not ended before this time
            format: date-time
            type: string
        - description: Also other tenants' unfinished tasks, redacted. Only for users of the server's machine, unless queue.private is set
          explode: false
          in: query
          name: everyone
          schema:
            description: Also other tenants' unfinished tasks, redacted. Only for users of the server's machine, unless queue.private is set
            type: boolean
        - description: Omit start estimates and the reasons why tasks do not fit, which are costly
          explode: false
          in: query
          name: brief
          schema:
            description: Omit start estimates and the reasons why tasks do not fit, which are costly
            type: boolean
        - description: "Leave out the tasks that other members of the tenant have submitted: other Unix users, tokens or people who sign in"
          explode: false
          in: query
          name: mine
          schema:
            description: "Leave out the tasks that other members of the tenant have submitted: other Unix users, tokens or people who sign in"
            type: boolean
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageTask"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List tasks by ID, including external leases
      tags:
        - tasks
    post:
      description: For tenants, operators and admins.
      operationId: submit-task
      parameters:
        - description: Repeating a request with the same key and body returns the same task, lease or booking; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the same task, lease or booking; another body is a conflict
            maxLength: 256
            type: string
        - description: "W3C Trace Context: the task's trace joins this one, and its process gets it as TRACEPARENT. A malformed value is ignored"
          in: header
          name: Traceparent
          schema:
            description: "W3C Trace Context: the task's trace joins this one, and its process gets it as TRACEPARENT. A malformed value is ignored"
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/TaskSpec"
        required: true
      responses:
        "201":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: Created
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Submit a task
      tags:
        - tasks
  /v1/tasks/{id}:
    delete:
      description: For tenants, operators and admins.
      operationId: cancel-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: "return=minimal: shorten a task's commands to 4 KiB and its labels to 1 KiB, ending in …, and omit its volumes"
          in: header
          name: Prefer
          schema:
            description: "return=minimal: shorten a task's commands to 4 KiB and its labels to 1 KiB, ending in …, and omit its volumes"
            type: string
        - description: Cancel all unfinished tasks of its array
          explode: false
          in: query
          name: array
          schema:
            description: Cancel all unfinished tasks of its array
            type: boolean
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: "Cancel a task: SIGTERM, then SIGKILL after the grace period"
      tags:
        - tasks
    get:
      operationId: get-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: "Long poll: respond when the condition is met, or after this time (at most 1m) with the current state"
          explode: false
          in: query
          name: wait
          schema:
            description: "Long poll: respond when the condition is met, or after this time (at most 1m) with the current state"
            examples:
              - 30s
            maxLength: 32
            pattern: ^(0|([0-9]{1,3}d(([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4})?|([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}))?$
            patternDescription: a duration such as 30s, 1h30m or 2d
            type: string
        - description: "Condition to wait for: that the task has started running, or has ended"
          explode: false
          in: query
          name: until
          schema:
            default: ended
            description: "Condition to wait for: that the task has started running, or has ended"
            enum:
              - running
              - ended
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show a task, optionally waiting for it to start or end
      tags:
        - tasks
  /v1/tasks/{id}/attach:
    get:
      description: "Upgrades to a WebSocket. Each message is binary and starts with a channel byte, as in Kubernetes: 0 input, 1 standard output, 2 standard error, 3 a JSON control message from the server, 4 the terminal size in JSON ({\"cols\":80,\"rows\":24}), 255 followed by 0 the end of input. Empty text messages are keepalives. The control message {\"from\":{\"epoch\":1,\"at\":0}} gives the offset of the output that follows: count from there, and pass the offset when reconnecting. {\"in\":{\"at\":0}} gives the amount of input consumed: resume sending from there. {\"lost\":true} reports a gap in the output, and {\"input_cut\":true} that a broken connection to a pod has closed its input early. {\"merged\":true} follows an attempt whose standard output came in part from the kubelet's log after a restart or a broken connection, with standard error mixed in and CRLF as LF. Viewers can only read."
      operationId: attach-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Index of the gang member; input goes to the first
          explode: false
          in: query
          name: member
          schema:
            description: Index of the gang member; input goes to the first
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: "When reconnecting: the attempt whose output was received last"
          explode: false
          in: query
          name: epoch
          schema:
            description: "When reconnecting: the attempt whose output was received last"
            format: int32
            maximum: 2147483647
            minimum: 0
            type: integer
        - description: "When reconnecting: the offset of the next byte"
          explode: false
          in: query
          name: at
          schema:
            description: "When reconnecting: the offset of the next byte"
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Only this many of the last bytes of earlier output; 0 = all that is retained
          explode: false
          in: query
          name: last
          schema:
            description: Only this many of the last bytes of earlier output; 0 = all that is retained
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Send input. Without a terminal, only the latest connection's input is used
          explode: false
          in: query
          name: input
          schema:
            description: Send input. Without a terminal, only the latest connection's input is used
            type: boolean
        - description: Only this many of the last lines of earlier output; 0 = all
          explode: false
          in: query
          name: tail
          schema:
            description: Only this many of the last lines of earlier output; 0 = all
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Send the output of every attempt, and make a task that was submitted in the foreground wait for this reader
          explode: false
          in: query
          name: foreground
          schema:
            description: Send the output of every attempt, and make a task that was submitted in the foreground wait for this reader
            type: boolean
      responses:
        "101":
          description: Switching Protocols
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Attach to a task's retained and live output, and to its input
      tags:
        - tasks
  /v1/tasks/{id}/attempts:
    get:
      operationId: task-attempts
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Index of the gang member
          explode: false
          in: query
          name: member
          schema:
            description: Index of the gang member
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Attempts"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the attempts of a task that have output
      tags:
        - tasks
  /v1/tasks/{id}/change:
    post:
      description: For tenants, operators and admins.
      operationId: change-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
            maxLength: 256
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/TaskChange"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Change a queued task's priority, TTL, start time, time limit, kind of GPU or partition, or a running task's time limit
      tags:
        - tasks
  /v1/tasks/{id}/checkpoint:
    post:
      description: For tenants, operators and admins.
      operationId: checkpoint-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Record that a running task has written a checkpoint
      tags:
        - tasks
  /v1/tasks/{id}/exec:
    get:
      description: "For tenants, operators and admins. Upgrades to a WebSocket. Each message is binary and starts with a channel byte, as in Kubernetes: 0 input, 1 standard output, 2 standard error, 3 a JSON control message from the server, 4 the terminal size in JSON ({\"cols\":80,\"rows\":24}), 255 followed by 0 the end of input. Empty text messages are keepalives. The first message is JSON: {\"command\":[\"nvidia-smi\"],\"env\":[\"A=1\"],\"terminal\":{\"cols\":80,\"rows\":24}}; env and terminal are optional. The last control message is {\"exit\":{\"code\":0}}. The command gets SIGHUP when the connection ends."
      operationId: exec-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Index of the gang member
          explode: false
          in: query
          name: member
          schema:
            description: Index of the gang member
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
      responses:
        "101":
          description: Switching Protocols
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Run a command inside a running task, with its GPUs
      tags:
        - tasks
  /v1/tasks/{id}/explain:
    get:
      operationId: explain-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Explanation"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Explain why a task is queued, where it runs, or how it ended
      tags:
        - tasks
  /v1/tasks/{id}/files:
    get:
      description: For tenants, operators and admins.
      operationId: task-files
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Index of the gang member
          explode: false
          in: query
          name: member
          schema:
            description: Index of the gang member
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            application/x-tar:
              schema:
                type: string
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Download the files that a task wrote in its own working directory
      tags:
        - tasks
  /v1/tasks/{id}/files/fetched:
    post:
      description: For tenants, operators and admins.
      operationId: confirm-fetch
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Index of the gang member
          explode: false
          in: query
          name: member
          schema:
            description: Index of the gang member
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Confirm that a download which began after the task's end is stored, so that its files can go with its record
      tags:
        - tasks
  /v1/tasks/{id}/finish:
    post:
      description: For tenants, operators and admins.
      operationId: finish-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: "Record that a running task is complete: if preempted, it succeeds instead of being requeued"
      tags:
        - tasks
  /v1/tasks/{id}/forward:
    get:
      description: For tenants, operators and admins. Upgrades to a WebSocket of binary messages. An empty message half-closes the connection. Empty text messages are keepalives.
      operationId: forward-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: TCP port that the task listens on
          explode: false
          in: query
          name: port
          required: true
          schema:
            description: TCP port that the task listens on
            format: int64
            maximum: 65535
            minimum: 1
            type: integer
        - description: Index of the gang member
          explode: false
          in: query
          name: member
          schema:
            description: Index of the gang member
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
      responses:
        "101":
          description: Switching Protocols
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Connect to a TCP port that a task listens on
      tags:
        - tasks
  /v1/tasks/{id}/hold:
    post:
      description: For tenants, operators and admins.
      operationId: hold-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Hold a queued task until it is released
      tags:
        - tasks
  /v1/tasks/{id}/logs:
    get:
      operationId: task-logs
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: Only the lines that have each of these words, in any case. The whole log is searched, and tail counts matches. Not with follow
          explode: false
          in: query
          name: search
          schema:
            description: Only the lines that have each of these words, in any case. The whole log is searched, and tail counts matches. Not with follow
            maxLength: 256
            type: string
        - description: Index of the gang member
          explode: false
          in: query
          name: member
          schema:
            description: Index of the gang member
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Wait for the task to start, and stream until it ends, across restarts
          explode: false
          in: query
          name: follow
          schema:
            description: Wait for the task to start, and stream until it ends, across restarts
            type: boolean
        - description: Only this many of the last lines; 0 = all
          explode: false
          in: query
          name: tail
          schema:
            description: Only this many of the last lines; 0 = all
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: At most this many of the last bytes; 0 = no limit
          explode: false
          in: query
          name: tail_bytes
          schema:
            description: At most this many of the last bytes; 0 = no limit
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: "Attempt number (its epoch), starting at 1; default: the latest"
          explode: false
          in: query
          name: attempt
          schema:
            description: "Attempt number (its epoch), starting at 1; default: the latest"
            format: int32
            maximum: 2147483647
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            text/plain:
              schema:
                type: string
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Read a task member's output
      tags:
        - tasks
  /v1/tasks/{id}/park:
    post:
      description: For tenants, operators and admins.
      operationId: park-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Suspend a running task and lend its GPUs, until it is woken
      tags:
        - tasks
  /v1/tasks/{id}/preempt:
    post:
      description: For tenants, operators and admins.
      operationId: preempt-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Preempt a running task and requeue it
      tags:
        - tasks
  /v1/tasks/{id}/release:
    post:
      description: For tenants, operators and admins.
      operationId: release-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Release a held task, or adopt one whose token was revoked
      tags:
        - tasks
  /v1/tasks/{id}/rerun:
    post:
      description: For tenants, operators and admins.
      operationId: rerun-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
        - description: "W3C Trace Context: the task's trace joins this one, and its process gets it as TRACEPARENT. A malformed value is ignored"
          in: header
          name: Traceparent
          schema:
            description: "W3C Trace Context: the task's trace joins this one, and its process gets it as TRACEPARENT. A malformed value is ignored"
            type: string
        - description: All failed and expired tasks of its array, if it is in one
          explode: false
          in: query
          name: array
          schema:
            description: All failed and expired tasks of its array, if it is in one
            type: boolean
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/RerunSpec"
      responses:
        "201":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Rerun"
          description: Created
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Submit an ended task again, or the failed and expired tasks of an array
      tags:
        - tasks
  /v1/tasks/{id}/resize:
    post:
      description: For tenants, operators and admins.
      operationId: resize-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/Resize"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Resize a task, in place if possible, otherwise by a restart if the task allows that
      tags:
        - tasks
  /v1/tasks/{id}/signal:
    post:
      description: For tenants, operators and admins. The processes may handle or ignore it. To stop a task, use cancel-task.
      operationId: signal-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/Signal"
        required: true
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Send a signal to a task's processes
      tags:
        - tasks
  /v1/tasks/{id}/use:
    get:
      operationId: task-use
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/UseHistory"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show a task's GPU use over time
      tags:
        - tasks
  /v1/tasks/{id}/wake:
    post:
      description: For tenants, operators and admins.
      operationId: wake-task
      parameters:
        - description: ID of the task
          in: path
          name: id
          required: true
          schema:
            description: ID of the task
            format: int64
            maximum: 9007199254740992
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Task"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Resume a parked task as soon as its host has GPUs, or reset a running task's idle timer
      tags:
        - tasks
  /v1/teams:
    get:
      operationId: list-teams
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageTenant"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List teams by name, such as team/vision; a tenant sees its own
      tags:
        - tenants
  /v1/teams/{name}:
    delete:
      description: For admins only.
      operationId: delete-team
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Remove a team; its members and their tasks stay
      tags:
        - tenants
    get:
      operationId: get-team
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Tenant"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show a team
      tags:
        - tenants
    put:
      description: For admins only.
      operationId: put-team
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
        - description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
            maxLength: 256
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/TenantSpec"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Tenant"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Create or update a team; its members are kept
      tags:
        - tenants
  /v1/tenants:
    get:
      operationId: list-tenants
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageTenant"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List tenants by name; a tenant sees itself
      tags:
        - tenants
  /v1/tenants/{name}:
    delete:
      description: For admins only.
      operationId: delete-tenant
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Remove a tenant that has no unfinished tasks
      tags:
        - tenants
    get:
      operationId: get-tenant
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Tenant"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show a tenant
      tags:
        - tenants
    put:
      description: For admins only.
      operationId: put-tenant
      parameters:
        - in: path
          name: name
          required: true
          schema:
            maxLength: 128
            pattern: ^([A-Za-z0-9][A-Za-z0-9._-]*|[*])$
            patternDescription: letters, digits and . _ -, beginning with a letter or digit; or * for the defaults
            type: string
        - description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
            maxLength: 256
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/TenantSpec"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Tenant"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Create or update a tenant; its tokens are kept. The name * sets the defaults of all that have no quota of their own
      tags:
        - tenants
  /v1/tenants/{name}/secrets:
    get:
      operationId: list-secrets
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageString"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List the names of a tenant's secrets; values are never returned
      tags:
        - secrets
  /v1/tenants/{name}/secrets/{secret}:
    delete:
      description: For tenants, operators and admins.
      operationId: delete-secret
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
        - description: "Name of the secret: letters, digits and . _ -"
          in: path
          name: secret
          required: true
          schema:
            description: "Name of the secret: letters, digits and . _ -"
            maxLength: 128
            type: string
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Delete a secret; running tasks keep its value
      tags:
        - secrets
    put:
      description: For tenants, operators and admins.
      operationId: put-secret
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
        - description: "Name of the secret: letters, digits and . _ -"
          in: path
          name: secret
          required: true
          schema:
            description: "Name of the secret: letters, digits and . _ -"
            maxLength: 128
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/SecretValue"
        required: true
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Store a secret for the tenant's tasks
      tags:
        - secrets
  /v1/tenants/{name}/tokens:
    delete:
      description: For admins only.
      operationId: revoke-tokens
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Revoke all tokens of a tenant
      tags:
        - tenants
    post:
      description: For admins only. Prefer make-token, whose tokens have a name and an expiry.
      operationId: create-token
      parameters:
        - description: Name of the tenant or team
          in: path
          name: name
          required: true
          schema:
            description: Name of the tenant or team
            maxLength: 128
            type: string
      responses:
        "201":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Token"
          description: Created
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Create a tenant token that never expires
      tags:
        - tenants
  /v1/tokens:
    get:
      description: For tenants, operators and admins.
      operationId: list-tokens
      parameters:
        - description: Maximum items per page; a page has fewer if they exceed 4 MiB
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: Maximum items per page; a page has fewer if they exceed 4 MiB
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
        - description: The cursor next from the previous page
          explode: false
          in: query
          name: after
          schema:
            description: The cursor next from the previous page
            maxLength: 256
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/PageTokenInfo"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: List tokens by age
      tags:
        - tokens
    post:
      description: For tenants, operators and admins. Other than admins, only signed-in users may, and only inference keys of their own tenant.
      operationId: make-token
      parameters:
        - description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
            maxLength: 256
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/TokenSpec"
        required: true
      responses:
        "201":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/NewToken"
          description: Created
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Create a token, which is returned only once
      tags:
        - tokens
  /v1/tokens/{id}:
    delete:
      description: For tenants, operators and admins. Its tasks go on, but can only report on themselves until release-task adopts them. list-tasks finds them by token.
      operationId: revoke-token
      parameters:
        - description: ID of the token
          in: path
          name: id
          required: true
          schema:
            description: ID of the token
            maxLength: 64
            type: string
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Revoke a token
      tags:
        - tokens
  /v1/tokens/{id}/rotate:
    post:
      description: For admins only. The ID admin means the admin token in the server's data directory.
      operationId: rotate-token
      parameters:
        - description: ID of the token
          in: path
          name: id
          required: true
          schema:
            description: ID of the token
            maxLength: 64
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/Rotation"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/NewToken"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Rotate a token; the old value stays valid for an overlap period
      tags:
        - tokens
  /v1/tokens/{id}/update:
    post:
      description: For admins only.
      operationId: update-token
      parameters:
        - description: ID of the token
          in: path
          name: id
          required: true
          schema:
            description: ID of the token
            maxLength: 64
            type: string
        - description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
          in: header
          name: Idempotency-Key
          schema:
            description: Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict
            maxLength: 256
            type: string
      requestBody:
        content:
          application/json:
            schema:
              $ref: "#/components/schemas/TokenUpdate"
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/TokenInfo"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Change a token's expiry, or an inference key's models and limits
      tags:
        - tokens
  /v1/uploads/{upload}:
    put:
      description: For tenants, operators and admins.
      operationId: put-upload
      parameters:
        - description: Random upload ID chosen by the client, later given in the task's shell.upload
          in: path
          name: upload
          required: true
          schema:
            description: Random upload ID chosen by the client, later given in the task's shell.upload
            maxLength: 64
            minLength: 20
            pattern: ^[A-Za-z0-9]+$
            patternDescription: letters and digits
            type: string
        - description: Byte offset of the chunk
          explode: false
          in: query
          name: at
          schema:
            description: Byte offset of the chunk
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
        - description: Total size of all files, so that an oversized upload is rejected early
          explode: false
          in: query
          name: size
          schema:
            description: Total size of all files, so that an oversized upload is rejected early
            format: int64
            maximum: 9007199254740992
            minimum: 0
            type: integer
      requestBody:
        content:
          application/octet-stream:
            schema:
              contentMediaType: application/octet-stream
              format: binary
              type: string
        required: true
      responses:
        "204":
          description: No Content
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Upload a chunk of a gzipped tar archive, in which a task will run
      tags:
        - tasks
  /v1/whoami:
    get:
      operationId: whoami
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Self"
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/Problem"
          description: Error
      summary: Show the caller's identity and the server's version
      tags:
        - pool
security:
  - token: []
