package input

import (
	"cmp"
	"encoding"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Decode stores a YAML value in the target of v. The type of v decides how a scalar is read, so a
// string gets 3.10, 007 or null exactly as written. A struct field keeps its value if its key is
// absent or null. An unknown key is an error.
//
// A field's key is its yaml tag, or else its json tag. Keys are case-insensitive, and "-" equals "_". The values listed
// in a field's `enum` tag match case-insensitively. A `none` tag gives the value to use when the file says "none". Two
// []string keys accept another form: "command" may be a single command line, and "env" may be a mapping.
func (n *Node) Decode(v any) error { return n.DecodeKey("", v) }

// DecodeKey is like Decode, but prefixes error messages with key.
func (n *Node) DecodeKey(key string, v any) error {
	to := reflect.ValueOf(v).Elem()
	if n.Null {
		return nil
	}
	return decoder{root: to.Type()}.decode(n, key, to)
}

// NormalizeKey converts a key to the form used in struct tags: lower case, with "_" for "-".
func NormalizeKey(key string) string { return strings.ToLower(strings.ReplaceAll(key, "-", "_")) }

// Find returns the node at a path such as pools[0].ttl, or its nearest existing ancestor.
func (n *Node) Find(path string) *Node {
	for _, step := range strings.FieldsFunc(path, func(c rune) bool { return strings.ContainsRune(".[]", c) }) {
		if i, err := strconv.Atoi(step); err == nil && i >= 0 && i < len(n.Items) {
			n = n.Items[i]
		} else if i := slices.IndexFunc(n.Entries, func(e Entry) bool { return NormalizeKey(e.Key.Text) == step }); i >= 0 {
			n = n.Entries[i].Value
		} else {
			break
		}
	}
	return n
}

// Shorthand is a struct that may also be written as one scalar.
type Shorthand interface{ SetShorthand(text string) error }

type decoder struct{ root reflect.Type }

func (n *Node) keyError(key string, err error) error {
	if key == "" {
		return n.Errorf("%s", err)
	}
	return n.Errorf("%s: %s", key, err)
}

func (n *Node) typeError(key, expected string) error {
	return n.keyError(key, fmt.Errorf("expected %s, got %s", expected, n.describe()))
}

func (d decoder) decode(n *Node, key string, to reflect.Value) error {
	if short, ok := reflect.TypeAssert[Shorthand](to.Addr()); ok && n.Kind == Scalar {
		if err := short.SetShorthand(n.Text); err != nil {
			return n.keyError(key, err)
		}
		return nil
	}
	switch to.Kind() {
	case reflect.Pointer:
		to.Set(reflect.New(to.Type().Elem()))
		return d.decode(n, key, to.Elem())
	case reflect.Struct:
		return d.decodeStruct(n, key, to)
	case reflect.Map:
		return d.decodeMap(n, key, to)
	case reflect.Slice:
		return d.decodeList(n, key, to)
	case reflect.Interface:
		if v := n.untyped(); v != nil {
			to.Set(reflect.ValueOf(v))
		}
		return nil
	}
	if n.Kind == Mapping {
		return n.typeError(key, `one value (put text with ": " or braces in quotes)`)
	}
	if n.Kind == List {
		return n.typeError(key, "one value")
	}
	if err := SetText(to, n.Text); err != nil {
		return n.keyError(key, err)
	}
	return nil
}

// untyped returns the value as encoding/json would decode it into an interface.
func (n *Node) untyped() any {
	switch {
	case n.Kind == List:
		list := []any{}
		for _, item := range n.Items {
			list = append(list, item.untyped())
		}
		return list
	case n.Kind == Mapping:
		object := map[string]any{}
		for _, e := range n.Entries {
			object[e.Key.Text] = e.Value.untyped()
		}
		return object
	case n.Null:
		return nil
	case !n.numberOrBool:
		return n.Text
	}
	if number, err := strconv.ParseFloat(n.Text, 64); err == nil {
		return number
	}
	if strings.EqualFold(n.Text, "true") || strings.EqualFold(n.Text, "false") {
		return strings.EqualFold(n.Text, "true")
	}
	return n.Text
}

func (d decoder) decodeStruct(n *Node, key string, to reflect.Value) error {
	if n.Kind != Mapping {
		return n.typeError(key, "keys with values (key: value)")
	}
	fields, seen := fieldsOf(to.Type()), map[string]bool{}
	for _, e := range n.Entries {
		name := NormalizeKey(e.Key.Text)
		f, known := fields[name]
		switch {
		case !known:
			return e.Key.Errorf("unknown field %s: %s", quote(e.Key.Text), d.hint(name, key, fields))
		case seen[name]:
			return e.Key.Errorf("%s is given twice: remove one", name)
		}
		seen[name] = true
		if e.Value.Null {
			continue
		}
		if err := d.decode(applyTags(f, e.Value), strings.TrimPrefix(key+"."+name, "."), to.FieldByIndex(f.Index)); err != nil {
			return err
		}
	}
	return nil
}

// fieldsOf returns the fields of a struct by key.
func fieldsOf(t reflect.Type) map[string]reflect.StructField {
	fields := map[string]reflect.StructField{}
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(cmp.Or(f.Tag.Get("yaml"), f.Tag.Get("json")), ",")
		if f.IsExported() && name != "" && name != "-" {
			fields[name] = f
		}
	}
	return fields
}

// applyTags applies the enum and none tags of a field to a scalar.
func applyTags(f reflect.StructField, n *Node) *Node {
	normalized := *n
	if none, ok := f.Tag.Lookup("none"); ok && MeansNone(n.Text) {
		normalized.Text = none
	}
	for word := range strings.SplitSeq(f.Tag.Get("enum"), ",") {
		if strings.EqualFold(word, n.Text) {
			normalized.Text = word
		}
	}
	return &normalized
}

// MeansNone reports whether a word stands for "no limit".
func MeansNone(word string) bool {
	return slices.Contains([]string{"none", "unlimited", "infinite", "never"}, strings.ToLower(word))
}

// hint suggests a fix for an unknown key of the struct at parent.
func (d decoder) hint(name, parent string, fields map[string]reflect.StructField) string {
	keys := slices.Sorted(maps.Keys(fields))
	if paths := pathsWithKey(d.root, name, ""); len(paths) > 0 {
		return fmt.Sprintf("%s belongs under %s: check the indentation", name, strings.Join(paths, " or "))
	}
	if closest := Closest(name, keys); closest != "" {
		return fmt.Sprintf("did you mean %s?", closest)
	}
	return fmt.Sprintf("%s takes %s", cmp.Or(parent, "the file"), strings.Join(keys, ", "))
}

// pathsWithKey returns the paths of the structs nested in t that have the given key. Paths through lists come last.
func pathsWithKey(t reflect.Type, key, path string) (paths []string) {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return nil
	}
	fields := fieldsOf(t)
	if _, ok := fields[key]; ok {
		paths = append(paths, cmp.Or(path, "the top level"))
	}
	var inLists []string
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		below := pathsWithKey(fields[name].Type, key, strings.TrimPrefix(path+"."+name, "."))
		if fields[name].Type.Kind() == reflect.Slice {
			inLists = append(inLists, below...)
		} else {
			paths = append(paths, below...)
		}
	}
	return append(paths, inLists...)
}

func (d decoder) decodeMap(n *Node, key string, to reflect.Value) error {
	if n.Kind != Mapping {
		return n.typeError(key, "keys with values, such as {name: value}")
	}
	to.Set(reflect.MakeMap(to.Type()))
	for _, e := range n.Entries {
		value := reflect.New(to.Type().Elem()).Elem()
		if err := d.decode(e.Value, key+"."+e.Key.Text, value); err != nil {
			return err
		}
		to.SetMapIndex(reflect.ValueOf(e.Key.Text).Convert(to.Type().Key()), value)
	}
	return nil
}

func (d decoder) decodeList(n *Node, key string, to reflect.Value) error {
	if words, ok := reflect.TypeAssert[*[]string](to.Addr()); ok {
		switch name := key[strings.LastIndex(key, ".")+1:]; {
		case name == "command" && n.Kind == Scalar:
			// gpupool itself fills in the $PORT of a model.
			if *words, ok = splitCommand(n.Text, strings.HasPrefix(key, "models")); !ok {
				return n.Errorf("%s: this line needs a shell, and none is involved: write a list of words, or [sh, -c, %s]",
					key, quote(n.Text))
			}
			return nil
		case name == "env" && n.Kind == Mapping:
			for _, e := range n.Entries {
				if e.Value.Kind != Scalar {
					return e.Value.typeError(key+"."+e.Key.Text, "one value")
				}
				*words = append(*words, e.Key.Text+"="+e.Value.Text)
			}
			return nil
		}
	}
	if n.Kind != List {
		return n.typeError(key, "a list, such as [a, b] or lines that begin with -")
	}
	to.Set(reflect.MakeSlice(to.Type(), len(n.Items), len(n.Items)))
	for i, item := range n.Items {
		if err := d.decode(item, fmt.Sprintf("%s[%d]", key, i), to.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// SetText stores a scalar in a string, boolean, number or encoding.TextUnmarshaler.
func SetText(to reflect.Value, text string) error {
	if u, ok := reflect.TypeAssert[encoding.TextUnmarshaler](to.Addr()); ok {
		return u.UnmarshalText([]byte(text))
	}
	switch {
	case to.Kind() == reflect.String:
		to.SetString(text)
	case to.Kind() == reflect.Bool:
		if !strings.EqualFold(text, "true") && !strings.EqualFold(text, "false") {
			return fmt.Errorf("expected true or false, got %s", quote(text))
		}
		to.SetBool(strings.EqualFold(text, "true"))
	case to.CanFloat():
		f, err := ParseNumber(strings.ReplaceAll(text, "_", ""))
		if err != nil {
			return err
		}
		to.SetFloat(f)
	case to.CanInt(), to.CanUint():
		return setInteger(to, text)
	default:
		return fmt.Errorf("a value of type %s cannot be given here", to.Type())
	}
	return nil
}

var (
	thousandsOrDecimals = lazyregexp.New(`^[+-]?[1-9]\d{0,2}([.,]\d{3})+$`)
	withBase            = lazyregexp.New(`^[+-]?0[xob]`)
)

func setInteger(to reflect.Value, text string) error {
	if thousandsOrDecimals().MatchString(text) {
		return fmt.Errorf("%s is ambiguous: write a whole number without a point or comma", quote(text))
	}
	base := 10 // a leading zero does not mean octal
	if withBase().MatchString(text) {
		base = 0 // ParseInt takes the base from the prefix.
	}
	digits := strings.ReplaceAll(strings.TrimSpace(text), "_", "")
	n, err := strconv.ParseInt(digits, base, 64)
	// Also accept a whole number that is written as a float, such as 2.0 or 1e6, if float64 holds it exactly.
	if f, floatErr := strconv.ParseFloat(digits, 64); err != nil && floatErr == nil && f == math.Trunc(f) && math.Abs(f) <= 1<<53 {
		n, err = int64(f), nil
	}
	switch {
	case err != nil:
		return fmt.Errorf("expected a whole number, got %s", quote(text))
	case to.CanInt() && !to.OverflowInt(n):
		to.SetInt(n)
	case to.CanUint() && n >= 0 && !to.OverflowUint(uint64(n)):
		to.SetUint(uint64(n))
	default:
		return fmt.Errorf("%s is out of range", quote(text))
	}
	return nil
}
