// Package gputype translates between Slurm's GPU types and gpupool's GPU models, and finds the partitions that stand for
// kinds of GPU. The server and Slurm's commands share it, so that they agree on a job's partition.
package gputype

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Of returns a model's type in GRES and TRES, such as a100_80gb. Tools such as slurm_gpustat cannot read one with a hyphen.
func Of(model string) string { return strings.ReplaceAll(strings.ToLower(model), "-", "_") }

// Models lists the GPU models of some node types, sorted.
func Models(nodes []apitype.NodeType) (models []string) {
	for _, n := range nodes {
		models = append(models, n.Model)
	}
	slices.Sort(models)
	return slices.Compact(models)
}

// Select returns the node types whose GPUs one of the names describes. A name may have alternatives, separated by "|".
// Only one that describes none is tried as a short name of gpupool's, so that 2080 does not bring in a 2080 Ti beside it.
func Select(nodes []apitype.NodeType, names ...string) []apitype.NodeType {
	var models []string
	for name := range strings.SplitSeq(strings.Join(names, "|"), "|") {
		described := slices.ContainsFunc(nodes, func(n apitype.NodeType) bool { return Matches(name, n) })
		for _, n := range nodes {
			if Matches(name, n) || !described && n.GPUs > 0 && work.IsKind(name, n.Model) {
				models = append(models, n.Model)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n apitype.NodeType) bool { return !slices.Contains(models, n.Model) })
}

// Matches reports whether a name that a Slurm site might choose fits a node's GPUs, such as h100,
// nvidia_h100_80gb_hbm3, a100-80, volta32gb, rtx or 80gb.
func Matches(name string, n apitype.NodeType) bool {
	if n.GPUs == 0 || name == "" {
		return false
	}
	if strings.EqualFold(Of(name), Of(n.Model)) {
		return true
	}
	family, gib := splitGPUName(name, n.Architecture)
	if family == "" { // A size alone, such as 80gb, is a minimum.
		return hasBrands(name, n.Model) && float64(n.GPUMemoryMiB)/1024 >= 0.9*gib
	}
	ownFamily, _ := splitGPUName(n.Model, n.Architecture)
	ratio := float64(n.GPUMemoryMiB) / 1024 / gib // Drivers report up to a tenth less than the name says.
	return family == ownFamily && (gib == 0 || ratio >= 0.9 && ratio <= 1.1)
}

// hasBrands reports whether a model belongs to each product line in a name. Beside a model's number they are noise, but
// alone they are all that the user asks for. Tesla stands for the data centre's cards, whose models do not say so.
func hasBrands(name, model string) bool {
	const desktop = "geforce|quadro|rtx|gtx|titan"
	for _, word := range wordsOf(name) {
		if m := gpuNameSize().FindStringSubmatch(word); m != nil {
			word = m[1]
		}
		isDesktopBrand := slices.Contains(strings.Split(desktop, "|"), word)
		if isDesktopBrand && !work.IsKind(word, model) || word == "tesla" && work.IsKind(desktop, model) {
			return false
		}
	}
	return true
}

func wordsOf(name string) []string {
	return strings.FieldsFunc(strings.ToLower(name), func(r rune) bool { return strings.ContainsRune("-_. ", r) })
}

var (
	gpuNameNoise = lazyregexp.New(`^(nvidia|tesla|geforce|quadro|gpu|rtx|gtx|sxm\d?|pcie|hbm\d?e?|nvl)$`)
	// gpuNameSize matches a word with a memory size. In "80gb" or "volta32gb", group 1 is the prefix and group 2 the
	// size. In a bare number such as "80", group 4 is the size.
	gpuNameSize = lazyregexp.New(`^([a-z]{3,})?(\d{1,3})gb?$|^()(\d{2,3})$`)
)

// splitGPUName returns a name's GPU family and memory size, dropping vendor, form factor and architecture.
// For example, nvidia_h100_80gb_hbm3 gives "h100" and 80. A part that the name lacks is "" or 0.
func splitGPUName(name, architecture string) (family string, gib float64) {
	for _, word := range wordsOf(name) {
		if m := gpuNameSize().FindStringSubmatch(word); m != nil {
			word = m[1]
			gib, _ = strconv.ParseFloat(m[2]+m[4], 64)
		}
		if !gpuNameNoise().MatchString(word) && !strings.EqualFold(word, architecture) {
			family += strings.TrimPrefix(strings.TrimPrefix(word, "rtx"), "gtx")
		}
	}
	return family, gib
}
