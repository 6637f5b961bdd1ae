package llamaswap

import (
	"maps"
	"strings"

	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Limits that stop macros which refer to each other, or double in size at each level.
const (
	maxMacroDepth    = 64
	maxExpandedBytes = 4 * input.MaxFileBytes // over all values of a file
)

var (
	macroReference = lazyregexp.New(`\$\{(env\.[a-zA-Z_]\w*|[\w-]+)\}`)
	numberOrBool   = lazyregexp.New(`^(-?\d+(\.\d+)?|true|false)$`)
)

// macros are the substitutions in one scope. ${PORT} and ${PID} are left for the worker to fill in.
type macros struct {
	values    map[string]*input.Node
	lookupEnv func(string) (string, bool)
	expanded  *int // bytes substituted so far, shared by all scopes
}

func newMacros(lookupEnv func(string) (string, bool)) macros {
	return macros{values: map[string]*input.Node{}, lookupEnv: lookupEnv, expanded: new(int)}
}

// with returns a scope in which the macros of a mapping override those of m.
func (m macros) with(declared *input.Node) (macros, error) {
	m.values = maps.Clone(m.values)
	if !declared.Null && declared.Kind != input.Mapping {
		return m, declared.Errorf("macros: expected names with values (name: value)")
	}
	for _, e := range declared.Entries {
		switch name := e.Key.Text; {
		case name == "PORT" || name == "PID" || name == "MODEL_ID":
			return m, e.Key.Errorf("the macro name %s is reserved: rename it", name)
		case e.Value.Kind != input.Scalar:
			return m, e.Value.Errorf("macro %s: expected a string, a number or a boolean", name)
		}
		m.values[e.Key.Text] = e.Value
	}
	return m, nil
}

// expand returns a copy of n with the macros in its values substituted. Keys stay as they are.
func (m macros) expand(n *input.Node) (_ *input.Node, err error) {
	if n.Kind == input.Scalar {
		return m.expandScalar(n)
	}
	out := *n
	out.Items = make([]*input.Node, len(n.Items))
	out.Entries = make([]input.Entry, len(n.Entries))
	for i, item := range n.Items {
		out.Items[i], err = m.expand(item)
		if err != nil {
			return nil, err
		}
	}
	for i, e := range n.Entries {
		e.Value, err = m.expand(e.Value)
		if err != nil {
			return nil, err
		}
		out.Entries[i] = e
	}
	return &out, nil
}

// expandScalar substitutes the macros in one value. A macro's value may use further macros, so it repeats until a round
// substitutes nothing.
func (m macros) expandScalar(at *input.Node) (*input.Node, error) {
	n := *at
	for range maxMacroDepth {
		var substituted *input.Node // the value of the last macro in this round; nil if there was none
		var err error
		text := macroReference().ReplaceAllStringFunc(n.Text, func(reference string) string {
			if err != nil || reference == "${PORT}" || reference == "${PID}" {
				return reference
			}
			substituted, err = m.lookup(at, reference[2:len(reference)-1]) // the name inside ${…}
			if err != nil {
				return reference
			}
			return substituted.Text
		})
		switch {
		case err != nil:
			return nil, err
		case substituted == nil:
			return &n, nil
		case macroReference().FindString(n.Text) == n.Text:
			n = *substituted // A lone macro keeps its value's type: temperature: ${temp} is a number.
		default:
			n.Text = text
		}
	}
	return nil, at.Errorf("the macros here refer to each other in a cycle, or are nested over %d levels deep", maxMacroDepth)
}

// lookup returns the value of a macro or of env.NAME. Errors get the file position of at.
func (m macros) lookup(at *input.Node, name string) (*input.Node, error) {
	value := m.values[name]
	if variable, isEnv := strings.CutPrefix(name, "env."); isEnv {
		text, set := m.lookupEnv(variable)
		if !set {
			return nil, at.Errorf("environment variable %s is not set: export it and import again", variable)
		}
		if numberOrBool().MatchString(text) { // llama-swap substitutes variables before it parses the file.
			return input.ParseYAML("$"+variable, []byte(text))
		}
		value = withText(at, text)
	}
	if value == nil {
		return nil, at.Errorf("unknown macro ${%s}: define it under macros", name)
	}
	*m.expanded += len(value.Text)
	if *m.expanded > maxExpandedBytes {
		return nil, at.Errorf("with its macros expanded the file is over the limit of %d MiB", maxExpandedBytes>>20)
	}
	return value, nil
}

// withText returns a copy of the scalar at with different text. The copy keeps the file position, for error messages.
func withText(at *input.Node, text string) *input.Node {
	n := *at
	n.Text, n.Null = text, false
	return &n
}
