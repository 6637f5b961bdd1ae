package input

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/scanner"
	"github.com/goccy/go-yaml/token"
)

const tooDeep = "lists and mappings are nested deeper than the limit of %d levels"

// tokenize scans up to the first invalid token, which the parser reports. The scanner allocates hundreds of bytes per
// token, so to bound its memory tokenize first counts the characters that can delimit a token.
func tokenize(path, text string) (tokens token.Tokens, err error) {
	delimiters := 0
	for i := range len(text) {
		if strings.IndexByte("[]{},:-?&*!|>\"'#%\n", text[i]) >= 0 {
			delimiters++
		}
	}
	if delimiters > maxYAMLDelimiters {
		return nil, errorAt(path, 0, "it has %d lines and punctuation marks, over the limit of %d: put long data into a file of its own",
			delimiters, maxYAMLDelimiters)
	}
	var s scanner.Scanner
	s.Init(text)
	for {
		more, err := s.Scan()
		tokens.Add(more...)
		if errors.Is(err, io.EOF) || tokens.InvalidToken() != nil {
			return tokens, nil
		}
		if err != nil {
			return nil, errorAt(path, 0, "this is not valid YAML: %s", err)
		}
	}
}

// checkTokenLimits rejects a document that would be too expensive to parse. The parser's cost is quadratic in the
// nesting depth, in the keys of one mapping and in the number of empty values, and it copies the path of every value.
func checkTokenLimits(path string, tokens token.Tokens) error {
	o := outline{open: []collection{{}}}
	for i, t := range tokens {
		o.add(t, tokens[max(i-2, 0):i])
		if err := o.check(); err != nil {
			return errorAt(path, t.Position.Line, "%s", err)
		}
	}
	return nil
}

// outline tracks the approximate structure of a document from its tokens, in order to check the size limits.
// It keeps a stack of the open lists and mappings. In flow style ([a, b] or {a: b}) brackets open and close them, and
// in block style indentation does.
type outline struct {
	open                []collection // outermost first; the first stands for the document
	properties          int          // consecutive anchors and tags, each of which counts as a level of nesting
	values, emptyValues int
}

// collection is an open list or mapping.
type collection struct {
	bracket   token.Type // the opening bracket in flow style; 0 in block style
	column    int        // of its entries in block style
	keys      int
	hasKey    bool // the current entry's colon has been seen
	pathBytes int  // total length of the keys from the root to the current entry
}

func (o *outline) innermost() *collection { return &o.open[len(o.open)-1] }

// add updates the outline with the next token. before holds up to two preceding tokens, in order.
func (o *outline) add(t *token.Token, before token.Tokens) {
	if o.followsEmptyValue(t, before) {
		o.emptyValues++
	}
	switch t.Type {
	case token.SequenceStartType, token.MappingStartType: // "[" or "{"
		o.values++
		o.open = append(o.open, collection{bracket: t.Type, pathBytes: o.innermost().pathBytes})
	case token.SequenceEndType, token.MappingEndType: // "]" or "}"
		o.closeBlocks(0)
		if len(o.open) > 1 {
			o.open = o.open[:len(o.open)-1]
		}
	case token.CollectEntryType: // ","
		o.closeBlocks(0)
		o.properties = 0
		o.innermost().hasKey = false
	case token.AnchorType, token.TagType: // "&" or "!tag"
		o.properties++
	case token.SequenceEntryType, token.MappingKeyType: // "-" or "?"
		o.enterBlock(t.Position.Column)
	case token.MappingValueType: // ":", which makes the previous token a key
		if len(before) > 0 {
			o.addKey(before[len(before)-1])
		}
	default:
		o.values++
	}
}

func (o *outline) addKey(key *token.Token) {
	// In block style, the column of a key selects its mapping. In flow style, a second key within one entry, as in
	// "{a: b: c}", is treated as a nested block.
	if c := o.innermost(); c.bracket == 0 || c.hasKey {
		o.enterBlock(key.Position.Column)
	}
	c := o.innermost()
	if c.bracket == 0 {
		c.keys++
	}
	o.properties = 0
	c.hasKey = true
	c.pathBytes = o.open[len(o.open)-2].pathBytes + len(key.Value)
}

// closeBlocks closes the block collections that are indented beyond a column.
// Column 0 closes all of them, up to the innermost bracket.
func (o *outline) closeBlocks(column int) {
	for len(o.open) > 1 && o.innermost().bracket == 0 && o.innermost().column > column {
		o.open = o.open[:len(o.open)-1]
	}
}

// enterBlock makes the block collection at a column the innermost one, and opens it if necessary.
func (o *outline) enterBlock(column int) {
	o.properties = 0
	o.closeBlocks(column)
	if len(o.open) == 1 || o.innermost().bracket != 0 || o.innermost().column < column {
		o.open = append(o.open, collection{column: column, pathBytes: o.innermost().pathBytes})
	}
}

// followsEmptyValue reports whether a value is missing before a token, as in "key:" or "{a, b}".
func (o *outline) followsEmptyValue(t *token.Token, before token.Tokens) bool {
	if len(before) == 0 {
		return false
	}
	c, last := o.innermost(), before[len(before)-1]
	commaAfterBareKey := t.Type == token.CollectEntryType && c.bracket == token.MappingStartType && !c.hasKey // "{a,"
	braceAfterBareKey := t.Type == token.MappingEndType && !c.hasKey && last.Type != token.MappingStartType   // "{a}"
	if commaAfterBareKey || braceAfterBareKey {
		return true
	}
	// A value is expected after an anchor (two tokens, "&" and a name), and after ":", "-", "?" or a tag.
	expectsValue := before[0].Type == token.AnchorType ||
		slices.Contains([]token.Type{token.MappingValueType, token.SequenceEntryType, token.MappingKeyType, token.TagType}, last.Type)
	switch {
	case !expectsValue:
		return false
	case t.Type == token.CollectEntryType, t.Type == token.SequenceEndType, t.Type == token.MappingEndType:
		return true
	case t.Type == token.SequenceEntryType && last.Type == token.MappingValueType: // a list need not be indented below its key
		return t.Position.Column < c.column
	}
	// A token on a later line is the value only if it is indented further than the collection's entries.
	return t.Position.Line > last.Position.Line && t.Position.Column <= c.column
}

func (o *outline) check() error {
	switch c := o.innermost(); {
	case len(o.open)-1+o.properties > maxYAMLDepth:
		return fmt.Errorf(tooDeep, maxYAMLDepth)
	case c.keys > maxYAMLKeys:
		return fmt.Errorf("a mapping has more keys than the limit of %d", maxYAMLKeys)
	case c.pathBytes > maxYAMLPath:
		return fmt.Errorf("this key and those above it are longer than the limit of %d bytes", maxYAMLPath)
	case o.values > maxYAMLValues:
		return fmt.Errorf("there are more values than the limit of %d", maxYAMLValues)
	case o.emptyValues > maxYAMLEmptyValues:
		return fmt.Errorf("there are more empty values than the limit of %d: leave their keys out", maxYAMLEmptyValues)
	}
	return nil
}
