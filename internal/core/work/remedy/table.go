package remedy

import (
	"maps"

	"github.com/gpupool/gpupool/internal/core/work"
)

// wording is one row of the table. An empty text means that such a reader has no way to apply the remedy.
type wording struct {
	role       work.Role // the lowest that may apply it
	server     string
	serverFile string // replaces server if Remedy.InFile is set
	kubernetes string
}

func table() map[Kind]wording {
	all := forTasks()
	maps.Copy(all, forModelsAndSettings())
	return all
}

func forTasks() map[Kind]wording {
	return map[Kind]wording{
		TimeLimit: {
			role:   work.RoleTenant,
			server: "with --time {limit} or less, it would start now (gpupool task set {task} --time {limit})",
		},
		Requeue: {
			role:       work.RoleTenant,
			server:     "submitted again with --requeue, it would start now",
			kubernetes: "created again with the pod annotation " + work.RequeueAnnotation + `: "true", it would start now`,
		},
		GiveBack: {
			role:   work.RoleTenant,
			server: "requested again with --gives-back --grace {limit}, it would start now",
		},
		Preemptible: {
			role:       work.RoleTenant,
			server:     "submitted again without --no-preempt, it would start now",
			kubernetes: "created again by a controller such as a Job, and without the annotation gpupool.dev/yields, it would start now",
		},
		SmallerRequest: {
			role:       work.RoleTenant,
			server:     "{request} would fit now, as a new task in place of this one",
			kubernetes: "{request} would fit now, as a new workload in place of this one",
		},
		AnyGPUModel: {
			role:   work.RoleTenant,
			server: "submitted again without the GPU model constraint, it would fit now",
		},
		OtherGPUKind: {
			role:   work.RoleTenant,
			server: "submitted again for the kind {name} (--gpus N:{name}), it would fit now",
		},
		OtherPool: {
			role:       work.RoleTenant,
			server:     "submitted again with --pool {name}, it would fit now",
			kubernetes: `created again with the pod annotation gpupool.dev/pool: "{name}", it would fit now`,
		},
		Release: {
			role:       work.RoleTenant,
			server:     "release it with gpupool task release {task}",
			kubernetes: "to run again, delete this pod",
		},
		StopServers: {
			role:       work.RoleTenant,
			server:     "to let it start in its turn, stop {name}, and start no further server until it has started",
			kubernetes: "to let it start in its turn, delete {name} or scale that to zero, and start no further server until it has started",
		},
	}
}

func forModelsAndSettings() map[Kind]wording {
	return map[Kind]wording{
		GuaranteeModels: {
			role:       work.RoleAdmin,
			server:     "guarantee the models {gpus} GPU(s) with gpupool quota set models --guarantee {gpus}",
			serverFile: "set guarantee_gpus: {gpus} for the tenant models in the configuration file, and send the server SIGHUP",
			kubernetes: "guarantee the models {gpus} GPU(s) with {name: models, guarantee_gpus: {gpus}} in the Helm value settings.tenants",
		},
		NoFloor: {
			role:       work.RoleAdmin,
			server:     "turn the models' floor off with gpupool quota set models --guarantee 0",
			serverFile: "set guarantee_gpus: 0 for the tenant models in the configuration file, and send the server SIGHUP",
			kubernetes: "turn the models' floor off with {name: models, guarantee_gpus: 0} in the Helm value settings.tenants",
		},
		EditSettings: {
			role:       work.RoleAdmin,
			server:     "change it there, and send the server SIGHUP",
			kubernetes: "change it there (the Helm value settings.{name}), and the server reloads it",
		},
		HubSecret: {
			role:   work.RoleAdmin,
			server: "store a token with gpupool secrets set HF_TOKEN --tenant models, and give the model the secret HF_TOKEN",
			kubernetes: "put a token under the key HF_TOKEN of the Secret that the Helm value modelSecret names, and give the model " +
				"secrets: [HF_TOKEN] (for a model that is not in the Helm values, see gpupool help secrets)",
		},
		HubLogin: {
			role:   work.RoleTenant,
			server: "run this again after export HF_TOKEN=TOKEN",
		},
	}
}
