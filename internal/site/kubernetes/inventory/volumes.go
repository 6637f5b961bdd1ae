package inventory

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"
)

// volumes knows from which nodes a pod can reach its data: a local disk is on one, and a cloud's
// disk in one zone. The maps are nil if the server may not see volumes.
type volumes struct {
	claims           map[string]volumeClaim     // by namespace and name
	affinity         map[string]*volumeAffinity // by the volume's name; nil = from anywhere
	waitsForConsumer map[string]bool            // by StorageClass: volumes are provisioned where their first pod runs
}

// WatchVolumes makes volumes count for placement. It is called before their watches begin.
func (inv *Inventory) WatchVolumes() {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.volumes = volumes{map[string]volumeClaim{}, map[string]*volumeAffinity{}, map[string]bool{}}
}

// volumeAffinity selects the nodes that can use a volume.
type volumeAffinity struct {
	*nodeaffinity.LazyErrorNodeSelector
	terms []corev1.NodeSelectorTerm
}

type volumeClaim struct {
	volume string // "" = it is not bound yet
	class  string
}

// UpdateStorageClass records the latest state of a StorageClass.
func (inv *Inventory) UpdateStorageClass(x *storagev1.StorageClass, gone bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	mode := x.VolumeBindingMode
	inv.volumes.waitsForConsumer[x.Name] = !gone && mode != nil && *mode == storagev1.VolumeBindingWaitForFirstConsumer
}

// UpdateVolumeClaim records the latest state of a PersistentVolumeClaim.
func (inv *Inventory) UpdateVolumeClaim(k *corev1.PersistentVolumeClaim, gone bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	name := k.Namespace + "/" + k.Name
	delete(inv.volumes.claims, name)
	if !gone && k.DeletionTimestamp == nil {
		class := cmp.Or(k.Annotations[corev1.BetaStorageClassAnnotation], *cmp.Or(k.Spec.StorageClassName, new("")))
		inv.volumes.claims[name] = volumeClaim{k.Spec.VolumeName, class}
	}
}

// UpdateVolume records the latest state of a PersistentVolume.
func (inv *Inventory) UpdateVolume(x *corev1.PersistentVolume, gone bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	switch a := x.Spec.NodeAffinity; {
	case gone:
		delete(inv.volumes.affinity, x.Name)
	case a == nil || a.Required == nil:
		inv.volumes.affinity[x.Name] = nil
	default:
		inv.volumes.affinity[x.Name] = &volumeAffinity{nodeaffinity.NewLazyErrorNodeSelector(a.Required), a.Required.NodeSelectorTerms}
	}
}

// constraints names the volumes that tie a pod to some nodes, and says which claim is not ready
// yet, if any.
func (v *volumes) constraints(p *corev1.Pod) (tied []string, lacks string) {
	for _, x := range p.Spec.Volumes {
		if x.PersistentVolumeClaim == nil || v.claims == nil {
			continue
		}
		name := x.PersistentVolumeClaim.ClaimName
		k, there := v.claims[p.Namespace+"/"+name]
		switch from, known := v.affinity[k.volume]; {
		case !there:
			lacks = "its PersistentVolumeClaim " + name + " does not exist"
		case !known && (k.volume != "" || !v.waitsForConsumer[k.class]):
			lacks = "its PersistentVolumeClaim " + name + " is not bound yet"
		case from != nil:
			tied = append(tied, k.volume)
		}
	}
	return tied, lacks
}

// reachableFrom reports whether a node can use all of these volumes.
func (v *volumes) reachableFrom(tied []string, n *corev1.Node) bool {
	return !slices.ContainsFunc(tied, func(name string) bool {
		can, _ := v.affinity[name].Match(n) // a term that cannot be read matches nothing
		return !can
	})
}

// narrow restricts a selector to the nodes that can use a pod's volumes. Of several zones it takes
// the first.
func (v *volumes) narrow(where *corev1.NodeSelector, p *corev1.Pod) {
	tied, _ := v.constraints(p)
	for _, name := range tied {
		for i := range where.NodeSelectorTerms {
			if t, from := &where.NodeSelectorTerms[i], v.affinity[name].terms; len(from) > 0 {
				t.MatchExpressions = append(t.MatchExpressions, from[0].MatchExpressions...)
				t.MatchFields = append(t.MatchFields, from[0].MatchFields...)
			}
		}
	}
}
