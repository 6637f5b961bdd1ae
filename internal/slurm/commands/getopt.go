package commands

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/slurm/job"
)

// option is one entry of a command's option table.
type option struct {
	short      string
	names      []string // the canonical name first
	takesValue bool
	optional   bool // the value may be omitted, and must be attached if it is given
}

// optionTable parses command lines as getopt_long does, which pflag does not: long options may be
// abbreviated, and optional values may be attached to short options.
type optionTable []option

// newOptionTable reads words of the form [SHORT,]NAME[|ALIAS...][=|=?], where = marks a required value
// and =? an optional one. Of two options with the same letter, the first keeps it.
// For example, "n,name|jobname=" accepts -n VALUE, --name VALUE and --jobname VALUE.
func newOptionTable(spec string) (table optionTable) {
	for word := range strings.FieldsSeq(spec) {
		var o option
		word, o.optional = strings.CutSuffix(word, "?")
		word, o.takesValue = strings.CutSuffix(word, "=")
		if short, long, ok := strings.Cut(word, ","); ok {
			o.short, word = short, long
		}
		if slices.ContainsFunc(table, func(earlier option) bool { return earlier.short == o.short }) {
			o.short = ""
		}
		o.names = strings.Split(word, "|")
		table = append(table, o)
	}
	return table
}

// parse splits args into options and operands. Unless interspersed, the first operand ends the options.
func (t optionTable) parse(args []string, interspersed bool) (opts job.Options, operands []string, err error) {
	for len(args) > 0 {
		arg := args[0]
		var parsed job.Options
		switch {
		case arg == "--":
			return opts, append(operands, args[1:]...), nil
		case strings.HasPrefix(arg, "--"):
			parsed, args, err = t.parseLong(arg[2:], args[1:])
		case strings.HasPrefix(arg, "-") && arg != "-":
			parsed, args, err = t.parseShort(arg[1:], args[1:])
		case interspersed:
			operands = append(operands, arg)
			args = args[1:]
		default:
			return opts, args, nil
		}
		if err != nil {
			return nil, nil, err
		}
		opts = append(opts, parsed...)
	}
	return opts, operands, nil
}

// parseLong parses one long option without its dashes. rest holds the arguments after it, and is returned without the
// value that the option may have consumed.
func (t optionTable) parseLong(word string, rest []string) (job.Options, []string, error) {
	name, value, attached := strings.Cut(word, "=")
	o, err := t.findLong(name)
	switch {
	case err != nil:
		return nil, nil, err
	case attached && !o.takesValue:
		return nil, nil, fmt.Errorf("option '--%s' doesn't allow an argument", o.names[0])
	case attached || !o.takesValue || o.optional:
		return job.Options{{Name: o.names[0], Value: value}}, rest, nil
	case len(rest) == 0:
		return nil, nil, fmt.Errorf("option '--%s' requires an argument", o.names[0])
	}
	return job.Options{{Name: o.names[0], Value: rest[0]}}, rest[1:], nil
}

func (t optionTable) findLong(name string) (option, error) {
	var found option
	var candidates []string
	for _, o := range t {
		if slices.Contains(o.names, name) {
			return o, nil
		}
		if name != "" && slices.ContainsFunc(o.names, func(n string) bool { return strings.HasPrefix(n, name) }) {
			found = o
			candidates = append(candidates, "--"+o.names[0])
		}
	}
	switch len(candidates) {
	case 0:
		return found, fmt.Errorf("unrecognized option '--%s'", name)
	case 1:
		return found, nil
	}
	return found, fmt.Errorf("option '--%s' is ambiguous: %s", name, strings.Join(candidates, ", "))
}

// parseShort is like parseLong for a group of short options, such as the "vN2" of -vN2.
func (t optionTable) parseShort(letters string, rest []string) (job.Options, []string, error) {
	var opts job.Options
	for i, letter := range letters {
		at := slices.IndexFunc(t, func(o option) bool { return o.short == string(letter) })
		if at < 0 {
			return nil, nil, fmt.Errorf("invalid option -- '%c'", letter)
		}
		o, attached := t[at], letters[i+1:]
		switch {
		case !o.takesValue:
			opts = append(opts, job.Option{Name: o.names[0]})
		case attached != "" || o.optional:
			return append(opts, job.Option{Name: o.names[0], Value: attached}), rest, nil
		case len(rest) == 0:
			return nil, nil, fmt.Errorf("option requires an argument -- '%c'", letter)
		default:
			return append(opts, job.Option{Name: o.names[0], Value: rest[0]}), rest[1:], nil
		}
	}
	return opts, rest, nil
}

// help lists the options that have an effect.
func (t optionTable) help() string {
	var b strings.Builder
	for _, o := range t {
		name := o.names[0]
		signalsShell := name == "batch" && !o.takesValue // This is scancel's --batch. Only sbatch's is a hint.
		if noEffectReason(name) != "" || unsupportedAdvice(name) != "" || isHint(name) && !signalsShell {
			continue
		}
		short, value := "   ", ""
		if o.short != "" {
			short = "-" + o.short + ","
		}
		if o.optional {
			value = "[=VALUE]"
		} else if o.takesValue {
			value = "=VALUE"
		}
		fmt.Fprintf(&b, "  %s --%s%s\n", short, name, value)
	}
	return b.String()
}
