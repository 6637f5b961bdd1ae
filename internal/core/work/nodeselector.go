package work

import (
	"maps"
	"slices"
	"strings"
)

// FormatSelector writes node labels as kubectl's --selector takes them, sorted. As a Request.NodeSet, that names the hosts
// that have them all.
func FormatSelector(labels map[string]string) string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		pairs = append(pairs, key+"="+labels[key])
	}
	return strings.Join(pairs, ",")
}

// NodeSelector returns the labels that name the request's node set, or nil if it has another kind of name.
func (r Request) NodeSelector() map[string]string {
	if !strings.Contains(r.NodeSet, "=") {
		return nil
	}
	labels := map[string]string{}
	for pair := range strings.SplitSeq(r.NodeSet, ",") {
		key, value, _ := strings.Cut(pair, "=")
		labels[key] = value
	}
	return labels
}
