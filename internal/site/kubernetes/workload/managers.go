package workload

import (
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// A sync and a user's patch may send the same value of the suspend field. A job's managedFields say who has sent it.

// manager is one entry of managedFields.
type manager struct {
	name           string
	applies        bool // on the server's side
	keepsManifest  bool // it is a tool that applies manifests on the client's side
	ownsSuspend    bool
	ownsKueueLabel bool
}

const annotationHelmRelease = "meta.helm.sh/release-name"

func managersOf(entries []metav1.ManagedFieldsEntry) (all []manager) {
	for _, entry := range entries {
		var fields struct {
			Metadata struct {
				Labels      map[string]*struct{} `json:"f:labels"`
				Annotations map[string]*struct{} `json:"f:annotations"`
			} `json:"f:metadata"`
			Spec struct {
				Suspend   *struct{} `json:"f:suspend"`
				RunPolicy struct {
					Suspend *struct{} `json:"f:suspend"`
				} `json:"f:runPolicy"`
			} `json:"f:spec"`
		}
		if text, err := json.Marshal(entry.FieldsV1); err != nil || entry.Subresource != "" || json.Unmarshal(text, &fields) != nil {
			continue
		}
		annotates := func(key string) bool { return fields.Metadata.Annotations["f:"+key] != nil }
		all = append(all, manager{
			name:           entry.Manager,
			applies:        entry.Operation == metav1.ManagedFieldsOperationApply,
			keepsManifest:  annotates(corev1.LastAppliedConfigAnnotation) || annotates(annotationHelmRelease) || entry.Manager == "kubectl-replace",
			ownsSuspend:    fields.Spec.Suspend != nil || fields.Spec.RunPolicy.Suspend != nil,
			ownsKueueLabel: fields.Metadata.Labels["f:"+LabelKueueQueue] != nil,
		})
	}
	return all
}

// hasManager looks at all entries of a name, since Helm can switch between the two kinds of apply.
func (o *Object) hasManager(name string, is func(manager) bool) bool {
	return slices.ContainsFunc(o.managers, func(m manager) bool { return m.name == name && is(m) })
}

func (o *Object) suspendHasOwner(is func(manager) bool) bool {
	return slices.ContainsFunc(o.managers, func(m manager) bool { return m.ownsSuspend && o.hasManager(m.name, is) })
}

func (m manager) syncs() bool { return m.applies || m.keepsManifest }

func (o *Object) syncs(name string) bool { return o.hasManager(name, manager.syncs) }

func (o *Object) ownsSuspend(name string) bool {
	return o.hasManager(name, func(m manager) bool { return m.ownsSuspend })
}

func (o *Object) suspendIsSynced() bool { return o.suspendHasOwner(manager.syncs) }

func (o *Object) suspendIsApplied() bool {
	return slices.ContainsFunc(o.managers, func(m manager) bool { return m.ownsSuspend && m.applies })
}

// restatesKueueManifest reports whether the suspend field comes from a manifest for Kueue. gate.yaml has the same rule.
func (o *Object) restatesKueueManifest() bool {
	return o.IsForKueue() && o.suspendHasOwner(func(m manager) bool { return m.ownsKueueLabel && m.applies || m.keepsManifest })
}

// suspendIn returns the suspend field of a job's JSON, or nil if that has none.
func suspendIn(text []byte) *bool {
	var job struct {
		Spec struct {
			Suspend   *bool
			RunPolicy struct{ Suspend *bool }
		}
	}
	json.Unmarshal(text, &job) //nolint:errcheck // Fields of another type are left out.
	if job.Spec.Suspend != nil {
		return job.Spec.Suspend
	}
	return job.Spec.RunPolicy.Suspend
}
