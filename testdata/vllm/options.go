package main

import (
	_ "embed" // the table of options
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

//go:embed options.txt
var optionTable string

// options is a parsed command line. Options that have no effect here are accepted and ignored.
type options struct {
	model  string
	values map[string][]string // by long name; "true" or "false" for switches

	utilization                    float64 // 0 if unset
	kvBytes, maxModelLen           int64   // 0 if unset; maxModelLen -1 fits the context to the cache
	ranks, maxLoRAs, maxLoRARank   int64
	tensorParallel, pipelineStages int64
}

// spelling is one way to write an option.
type spelling struct {
	name    string // the option's long name
	kind    string // "flag" takes no value, "bool" also has --no-NAME, "value" takes one value and "list" several
	negated bool   // this is the --no-NAME form
}

// spellings returns every way to write an option of vLLM 0.35 if extensibleRelease is set, and otherwise of 0.33. Each
// line of optionTable is NAME KIND [SHORT] [RELEASE], with a RELEASE if only that one has the option.
//
// extensibleRelease means that the imitated release has the extensible KV cache, which came with 0.34.
func spellings(extensibleRelease bool) map[string]spelling {
	otherRelease := "0.35"
	if extensibleRelease {
		otherRelease = "0.33"
	}
	all := map[string]spelling{}
	for line := range strings.Lines(optionTable) {
		words := strings.Fields(line)
		if words[0] == "#" || slices.Contains(words, otherRelease) {
			continue
		}
		for _, word := range words {
			if strings.HasPrefix(word, "-") {
				all[word] = spelling{name: words[0], kind: words[1]}
			}
		}
		if words[1] == "bool" {
			all["--no-"+words[0][2:]] = spelling{words[0], "bool", true}
		}
	}
	return all
}

// lookUp follows FlexibleArgumentParser.parse_args in utils/argparse_utils.py: underscores count as
// dashes, a dot begins a JSON key, and argparse accepts an unambiguous prefix.
func lookUp(known map[string]spelling, word string) (spelling, bool) {
	word, _, _ = strings.Cut(strings.ReplaceAll(word, "_", "-"), ".")
	if s, ok := known[word]; ok {
		return s, true
	}
	var matches []spelling
	for name, s := range known {
		if strings.HasPrefix(word, "--") && strings.HasPrefix(name, word) {
			matches = append(matches, s)
		}
	}
	if len(matches) != 1 {
		return spelling{}, false
	}
	return matches[0], true
}

func parseOptions(args []string, extensibleRelease bool) (*options, error) {
	if len(args) == 0 || args[0] != "serve" {
		return nil, errors.New("the stand-in has only the command serve")
	}
	o := &options{values: map[string][]string{}}
	known := spellings(extensibleRelease)
	for args = args[1:]; len(args) > 0; {
		arg := args[0]
		args = args[1:]
		if !isOption(arg) && o.model == "" {
			o.model = arg
			continue
		}
		word, value, attached := strings.Cut(arg, "=")
		s, ok := lookUp(known, word)
		isSwitch := s.kind == "flag" || s.kind == "bool"
		if !ok || isSwitch && attached {
			return nil, fmt.Errorf("unrecognized arguments: %s", arg)
		}
		var values []string
		switch {
		case isSwitch:
			values = []string{strconv.FormatBool(!s.negated)}
		case attached:
			values = []string{value}
		default:
			// Take the next argument or, for a list, all arguments up to the next option.
			for len(args) > 0 && !isOption(args[0]) && (s.kind == "list" || values == nil) {
				values = append(values, args[0])
				args = args[1:]
			}
		}
		if values == nil {
			return nil, fmt.Errorf("argument %s: expected one argument", s.name)
		}
		if s.name == "--middleware" { // the only one that accumulates
			values = append(o.values[s.name], values...)
		}
		o.values[s.name] = values
	}
	o.model = o.text("--model", o.model)
	if err := o.parseNumbers(); err != nil {
		return nil, err
	}
	return o, nil
}

// isOption tells an option from a value. -1 is a value, as in --max-model-len -1.
func isOption(arg string) bool { return strings.HasPrefix(arg, "-") && arg != "-1" }

// parseNumbers applies the defaults and bounds of config/cache.py, config/lora.py and config/parallel.py.
func (o *options) parseNumbers() (err error) {
	for _, n := range []struct {
		name, fallback string
		to             *int64
	}{
		{"--kv-cache-memory-bytes", "0", &o.kvBytes}, {"--max-model-len", "0", &o.maxModelLen},
		{"--tensor-parallel-size", "1", &o.tensorParallel}, {"--pipeline-parallel-size", "1", &o.pipelineStages},
		{"--max-loras", "1", &o.maxLoRAs}, {"--max-lora-rank", "16", &o.maxLoRARank},
	} {
		if *n.to, err = parseSize(o.text(n.name, n.fallback)); err != nil {
			return fmt.Errorf("argument %s: %w", n.name, err)
		}
	}
	o.ranks = o.tensorParallel * o.pipelineStages
	if o.ranks < 1 || o.maxLoRAs < 1 {
		return errors.New("parallel sizes and --max-loras must be at least 1")
	}
	if !slices.Contains([]int64{1, 8, 16, 32, 64, 128, 256, 320, 512}, o.maxLoRARank) {
		return fmt.Errorf("argument --max-lora-rank: invalid choice: %d", o.maxLoRARank)
	}
	// The fallback 1T is only a number large enough to pass this check.
	if cached, err := parseSize(o.text("--max-cpu-loras", "1T")); err != nil || cached < o.maxLoRAs {
		return errors.New("max_cpu_loras must be >= max_loras")
	}
	if text := o.text("--gpu-memory-utilization", ""); text != "" {
		if o.utilization, err = strconv.ParseFloat(text, 64); err != nil || o.utilization <= 0 || o.utilization > 1 {
			return fmt.Errorf("argument --gpu-memory-utilization: %q is not in (0, 1]", text)
		}
	}
	return nil
}

// parseSize follows human_readable_int in utils/argparse_utils.py: lower-case suffixes are decimal,
// upper-case ones are binary and take no fraction.
func parseSize(text string) (int64, error) {
	if text == "auto" {
		return -1, nil
	}
	if len(text) > 1 {
		number, suffix := text[:len(text)-1], text[len(text)-1:]
		if i := strings.Index("kmgt", suffix); i >= 0 {
			f, err := strconv.ParseFloat(number, 64)
			return int64(f * math.Pow(1000, float64(i+1))), err
		}
		if i := strings.Index("KMGT", suffix); i >= 0 {
			n, err := strconv.ParseInt(number, 10, 64)
			return n << (10 * (i + 1)), err
		}
	}
	return strconv.ParseInt(text, 10, 64)
}

func (o *options) text(name, fallback string) string {
	if v := o.values[name]; len(v) > 0 {
		return v[0]
	}
	return fallback
}

func (o *options) enabled(name string) bool { return o.text(name, "") == "true" }

// servedNames are the names that requests may use for the base model.
func (o *options) servedNames() []string {
	if names := o.values["--served-model-name"]; names != nil {
		return names
	}
	return []string{o.model}
}
