package job

import (
	"slices"
	"strings"
)

// Option is an option as it was given, under its canonical name.
type Option struct {
	Name  string `json:"name"`
	Value string `json:"value,omitempty"`
}

// Options are in ascending order of precedence.
type Options []Option

// Last returns the last given of the named options, which overrides the others. It returns the zero Option if none was
// given.
func (o Options) Last(names ...string) Option {
	for _, s := range slices.Backward(o) {
		if slices.Contains(names, s.Name) {
			return s
		}
	}
	return Option{}
}

// Has reports whether an option was given.
func (o Options) Has(name string) bool { return o.Last(name).Name != "" }

// Get returns the last value of an option, or "".
func (o Options) Get(name string) string { return o.Last(name).Value }

// List returns the comma-separated values of all occurrences of an option.
func (o Options) List(name string) (values []string) {
	for _, s := range o {
		if s.Name == name {
			values = append(values, strings.FieldsFunc(s.Value, func(r rune) bool { return r == ',' })...)
		}
	}
	return values
}

// MailTypes returns the events of all --mail-type options.
func MailTypes(opts Options) []string {
	if strings.EqualFold(opts.Get("mail-type"), "none") {
		return nil
	}
	types := strings.Fields(strings.ToUpper(strings.Join(opts.List("mail-type"), " ")))
	if slices.Contains(types, "ALL") {
		types = append(types, "BEGIN", "END", "FAIL", "REQUEUE", "INVALID_DEPEND")
	}
	return types
}

// WantsMail reports whether --mail-type names one of the events.
func WantsMail(opts Options, events ...string) bool {
	return slices.ContainsFunc(MailTypes(opts), func(t string) bool { return slices.Contains(events, t) })
}

// MailsWholeArray reports whether one mail is sent for the whole array instead of one for each task.
func MailsWholeArray(opts Options) bool { return opts.Has("array") && !WantsMail(opts, "ARRAY_TASKS") }
