package work

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// ParseGPUs reads a GPU request: "2" or "2x" whole GPUs, "0.3" or "1/7" of one, a MIG profile
// "3g.40gb", a memory size "20GiB", or "0" for none. Models may follow a colon, "2:H100-80GB", or
// come first as in Slurm, "h100:2". A family such as h100 stands for all its built-in models.
func ParseGPUs(s string) (Request, error) {
	var r Request
	// From here on, s is only the amount.
	s, models, hasModels := strings.Cut(NormalizeGPUs(s), ":")
	if hasModels {
		if models == "" {
			return r, Invalidf("GPU request %q ends in ':' without a model: write for example 2:H100-80GB", s+":")
		}
		names := strings.Split(models, "|")
		if slices.Contains(names, "") {
			return r, Invalidf("GPU request %q names an empty model: write for example 2:A100-80GB|H100-80GB", s+":"+models)
		}
		for _, name := range names {
			r.Models = append(r.Models, modelKeys(name)...)
		}
	}
	if err := rejectGPUList(s); err != nil {
		return r, err
	}
	if num, den, ok := strings.Cut(s, "/"); ok {
		n, err1 := strconv.Atoi(num)
		d, err2 := strconv.Atoi(den)
		if err1 != nil || err2 != nil || n < 1 || d < 1 || n > 1_000_000 || d > 1_000_000 {
			return r, invalidGPURequest(s)
		}
		return r.withAmount(s, float64(n)/float64(d))
	}
	if n, ok := strings.CutSuffix(s, "x"); ok && allDigits(n) {
		s = n
	}
	if f, err := strconv.ParseFloat(s, 64); err == nil {
		return r.withAmount(s, f)
	}
	if isProfile(s) {
		r.Profile = s
		return r, r.Validate()
	}
	m, err := ParseMiB(s)
	if err != nil || m == 0 {
		return r, invalidGPURequest(s)
	}
	r.GPUMemMiB = m
	return r, r.Validate()
}

// NormalizeGPUs returns a GPU request in the spelling that the API takes: "gpu:H100:2" and
// "2xH100" become "2:H100". It does not check the request.
func NormalizeGPUs(s string) string {
	s = strings.TrimPrefix(strings.TrimSpace(s), "gpu:")
	amount, models, hasModels := strings.Cut(s, ":")
	count, name, hasX := strings.Cut(s, "x")
	validCount := count != "" && allDigits(count) && count != "0"
	if hasX && !hasModels && validCount && (startsWithLetter(name) || isModelNumber(name)) { // "2xH100"
		amount = count
		models = name
		hasModels = true
	}
	if startsWithLetter(amount) && models != "" && !startsWithLetter(models) { // Slurm's order, "H100:2"
		amount, models = models, amount
	}
	amount = strings.TrimSpace(amount)
	// "2.0" and "2.00" become "2".
	if whole, zeros, ok := strings.Cut(amount, "."); ok && whole != "" && allDigits(whole) && (zeros == "0" || zeros == "00") {
		amount = whole
	}
	// "3G.40GB" and "2X" become lower case.
	if lower := strings.ToLower(amount); isProfile(lower) || strings.HasSuffix(lower, "x") {
		amount = lower
	}
	amount = NormalizeSize(amount)
	if !hasModels {
		return amount
	}
	models = strings.TrimSpace(models)
	if n, err := strconv.Atoi(models); err == nil && n > 0 && n <= MaxGPUsPerMember && isModelNumber(amount) { // "4090:2"
		return strconv.Itoa(n) + ":" + amount
	}
	return amount + ":" + models
}

// isModelNumber reports whether s is a short name such as 4090, which is too large for a count of GPUs in one host.
func isModelNumber(s string) bool { return len(s) == 4 && s[0] != '0' && allDigits(s) }

// rejectGPUList refuses "0,1", which is how CUDA_VISIBLE_DEVICES and Docker select GPUs. It is never
// read as a decimal comma: a user who wants two GPUs would get a tenth of one.
func rejectGPUList(s string) error {
	numbers := strings.FieldsFunc(strings.TrimPrefix(strings.Trim(s, `"[]`), "device="), func(r rune) bool { return r == ',' || r == ' ' })
	if len(numbers) == 0 || !strings.Contains(s, ",") || !allDigits(strings.Join(numbers, "")) {
		return nil
	}
	fraction := ""
	if len(numbers) == 2 && numbers[0] == "0" {
		fraction = ", or 0." + numbers[1] + " for that fraction of one GPU"
	}
	return Invalidf("GPU request %q looks like a list of GPU numbers, but gpupool chooses the GPUs: write how many, as in --gpus %d%s",
		s, len(numbers), fraction)
}

func startsWithLetter(s string) bool {
	return strings.IndexFunc(strings.TrimSpace(s), unicode.IsLetter) == 0
}

// modelKeys returns the built-in models that a name stands for, ignoring letter case: the model
// with that key, or all of that family. Any other name stands for itself.
func modelKeys(name string) (keys []string) {
	for _, m := range gpu.Builtin() {
		if MatchesModel(name, m.Key) {
			keys = append(keys, m.Key)
		}
	}
	if keys == nil {
		return []string{name}
	}
	return keys
}

// withAmount returns the request for f GPUs, a whole number or a fraction of one. s is the user's text, for errors.
func (r Request) withAmount(s string, f float64) (Request, error) {
	switch {
	case math.IsNaN(f) || f < 0 || f > MaxGPUsPerMember:
		return r, Invalidf("GPU request %q is out of range: expected 0 to %d in one host; use --members for more",
			s, MaxGPUsPerMember)
	case f == math.Trunc(f):
		r.GPUs = int(f)
	case f > 1:
		return r, Invalidf("GPU request %q is more than one GPU but not whole: ask for %d, or for a fraction below 1",
			s, int(math.Ceil(f)))
	default:
		r.Milli = min(max(int(math.Round(f*1000)), 1), 999)
	}
	return r, r.Validate()
}

func invalidGPURequest(s string) error {
	return Invalidf("GPU request %q is not understood: expected a count (2), a fraction (0.3, 1/7), "+
		"a profile (3g.40gb) or a memory size (20GiB)", s)
}

// isProfile reports whether s looks like "<n>g.<m>gb" with an optional suffix.
func isProfile(s string) bool {
	c, rest, ok := strings.Cut(s, "g.")
	if !ok || c == "" || !allDigits(c) {
		return false
	}
	mem, _, ok := strings.Cut(rest, "gb")
	return ok && mem != "" && allDigits(mem)
}

func allDigits(s string) bool { return strings.Trim(s, "0123456789") == "" }
