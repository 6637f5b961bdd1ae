package openai

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"net"
	"slices"
	"strings"
)

// object is a JSON object whose values stay as they were written. It is parsed with jsontext, because
// encoding/json would add over a millisecond to the TTFT of a 100 KB prompt.
type object struct {
	fields map[string]json.RawMessage
	order  []string // of the original fields
}

func newDecoder(data []byte) *jsontext.Decoder {
	return jsontext.NewDecoder(bytes.NewBuffer(data), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
}

// maxFields limits the fields of an object, since a parsed field takes more memory than its text.
const maxFields = 10_000

// parseObject parses an object whose values then alias data. Of duplicate fields the last one counts.
// After an error, the object has the fields that came before it.
func parseObject(data []byte) (object, error) {
	o, d := object{fields: map[string]json.RawMessage{}}, newDecoder(data)
	if d.PeekKind() != '{' {
		return o, errors.New("it does not begin with {")
	}
	_, err := d.ReadToken()
	for err == nil && d.PeekKind() != '}' {
		err = o.readField(d, data)
	}
	if err == nil {
		_, err = d.ReadToken()
	}
	if err == nil && len(bytes.TrimSpace(data[d.InputOffset():])) > 0 {
		err = errors.New("there is more after its closing }")
	}
	return o, err
}

func (o *object) readField(d *jsontext.Decoder, data []byte) error {
	token, err := d.ReadToken()
	if err != nil {
		return err
	}
	name := token.String()
	value, err := d.ReadValue()
	if err != nil {
		return err
	}
	if o.fields[name] == nil {
		o.order = append(o.order, name)
	}
	if len(o.order) > maxFields {
		return fmt.Errorf("it has more than the limit of %d fields", maxFields)
	}
	end := int(d.InputOffset())
	o.fields[name] = data[end-len(value) : end : end]
	return nil
}

// elements yields the elements of a JSON array, and nothing for any other value.
func elements(data []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		d := newDecoder(data)
		if token, err := d.ReadToken(); err != nil || token.Kind() != '[' {
			return
		}
		for {
			value, err := d.ReadValue()
			if err != nil || !yield(value) {
				return
			}
		}
	}
}

// text returns a field's value if that is a string.
func (o object) text(name string) (s string) {
	if raw := o.fields[name]; raw != nil {
		_ = json.Unmarshal(raw, &s) // Any other type counts as absent.
	}
	return s
}

// setPath sets a field, or deletes it if value is nil. Dots in the path descend into nested objects.
func (o object) setPath(path string, value json.RawMessage) {
	name, rest, nested := strings.Cut(path, ".")
	if nested {
		child, err := parseObject(o.fields[name])
		// There is nothing to delete inside a field that is absent or is not an object.
		if err != nil && value == nil && !bytes.HasPrefix(o.fields[name], []byte("{")) {
			return
		}
		child.setPath(rest, value) // An object with too many fields loses those that were not parsed.
		value = child.encode()
	}
	if value == nil {
		delete(o.fields, name)
	} else {
		o.fields[name] = value
	}
}

// encode writes the original fields in their order, followed by the added ones.
func (o object) encode() []byte {
	size := len("{}")
	for name, value := range o.fields { // map order is irrelevant: a sum
		size += len(name) + len(value) + len(`"":,`)
	}
	out := bytes.NewBuffer(make([]byte, 0, size))
	o.writeTo(out)
	return out.Bytes()
}

// payload is the same as encode, but refers to large values instead of copying them.
func (o object) payload() payload {
	var p parts
	o.writeTo(&p)
	if len(p.done) == 0 { // net/http sends a bytes.Reader in one packet with the header.
		return payloadOf(p.small)
	}
	return payload{size: p.size, open: func() io.Reader { return new(slices.Concat(p.done, net.Buffers{p.small})) }}
}

// parts collects the output of writeTo. Unlike other writers it keeps large slices, which must not change afterwards.
type parts struct {
	done  net.Buffers
	small []byte // copies of what was written since the last large slice
	size  int64
}

func (p *parts) Write(b []byte) (int, error) {
	const large = 16 << 10
	if len(b) < large {
		p.small = append(p.small, b...)
	} else {
		p.done, p.small = append(p.done, p.small, b), nil
	}
	p.size += int64(len(b))
	return len(b), nil
}

// writeTo writes the same as encode to w. It ignores write errors, so w must remember them, as bufio.Writer does.
func (o object) writeTo(w io.Writer) {
	unwritten := maps.Clone(o.fields)
	prefix := []byte("{") // What precedes the next field: the opening brace at first, and then a comma.
	write := func(names []string) {
		for _, name := range names {
			if unwritten[name] == nil {
				continue
			}
			prefix, _ = jsontext.AppendQuote(prefix, name) // Invalid UTF-8 is replaced.
			_, _ = w.Write(append(prefix, ':'))
			_, _ = w.Write(unwritten[name])
			prefix = []byte(",") // It is not reused: see parts.
			delete(unwritten, name)
		}
	}
	write(o.order)
	write(slices.Sorted(maps.Keys(unwritten)))
	// If there were no fields, prefix is still the opening brace, and this writes {}.
	_, _ = w.Write(append(bytes.TrimPrefix(prefix, []byte(",")), '}'))
}

func jsonString(s string) json.RawMessage {
	quoted, _ := jsontext.AppendQuote(nil, s) // Invalid UTF-8 is replaced.
	return quoted
}
