package cmdenv

import (
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/token"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// WriteYAML writes v as YAML. Control characters are escaped: written raw they are not valid YAML,
// and would let a task's name send escape sequences to the reader's terminal.
func WriteYAML(w io.Writer, v any) error {
	node, err := yaml.ValueToNode(v, yaml.UseJSONMarshaler(), yaml.IndentSequence(true))
	if err != nil {
		return err
	}
	ast.Walk(stringQuoter{}, node)
	_, err = io.WriteString(w, node.String()+"\n")
	return err
}

// yamlSyntax matches printable strings that mean something else in YAML, and that the encoder misses.
var yamlSyntax = lazyregexp.New(`(?i)^(\?|=$|\.\.\.|---|- |[-+]?\.(inf|nan)$)|<<$`)

// stringQuoter double-quotes strings that the encoder left unquoted but that a YAML parser would misread.
type stringQuoter struct{}

// Visit implements ast.Visitor.
func (q stringQuoter) Visit(node ast.Node) ast.Visitor {
	s, ok := node.(*ast.StringNode)
	if !ok || s.Token.Type == token.DoubleQuoteType || strings.HasPrefix(s.Value, `"`) { // quoted already
		return q
	}
	unprintable := !utf8.ValidString(s.Value) || strings.ContainsFunc(s.Value, func(c rune) bool { return !unicode.IsPrint(c) })
	if unprintable || yamlSyntax().MatchString(s.Value) {
		s.Token.Type = token.DoubleQuoteType
	}
	return q
}
