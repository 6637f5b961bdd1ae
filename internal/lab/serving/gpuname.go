package serving

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// FindGPU looks up a GPU by a name as people and nvidia-smi write it: 4090, "NVIDIA A100-SXM4-80GB". A memory size at
// its end overrides the catalogue's. With one, any name is accepted, and gets the speeds of an L40S if it is not known.
func FindGPU(name string) (g GPU, known bool, err error) {
	all := readCatalogue().GPUs
	model, mib := splitGPUName(name)
	keys := slices.Sorted(maps.Keys(all))
	g = all["L40S"]
	for _, key := range keys {
		if keyModel, keyMiB := splitGPUName(key); keyModel == model && keyMiB == mib {
			return all[key], true, nil
		} else if keyModel == model && !known {
			g, known = all[key], true
		}
	}
	if mib > 0 {
		g.MiB = mib
	} else if !known {
		err = fmt.Errorf("GPU %q is not known: add its memory, as in %s-24GB, or use one of %s", name, name, strings.Join(keys, ", "))
	}
	return g, known, err
}

// splitGPUName returns the words of a name that tell GPUs apart, and its memory size or 0.
func splitGPUName(name string) (model string, mib int64) {
	size := regexp.MustCompile(`\b(\d{1,4}(\.\d+)?) ?GI?B?\b`)
	name = strings.ToUpper(strings.ReplaceAll(name, "_", "-"))
	for _, m := range size.FindAllStringSubmatch(name, -1) {
		gib, _ := strconv.ParseFloat(m[1], 64)
		mib = int64(gib * 1024)
	}
	noise := regexp.MustCompile(`NVIDIA|GEFORCE|TESLA|QUADRO|[RG]TX|GENERATION|BLACKWELL|SERVER|WORKSTATION|MAX-Q|EDITION|PCIE|SXM\d?|HBM\w*|\W`)
	model = noise.ReplaceAllString(size.ReplaceAllString(name, ""), "")
	if model == "H100" && strings.Contains(name, "PCIE") { // It has 2.0 TB/s, where the SXM board has 3.35.
		model += "PCIE"
	}
	return model, mib
}
