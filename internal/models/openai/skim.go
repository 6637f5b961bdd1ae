package openai

import (
	"bytes"
	"iter"
	"unsafe"

	"github.com/tidwall/gjson"
)

// These functions take apart JSON that parseObject has accepted, so a long prompt is not validated again at each level of
// nesting. What they return are slices of their argument, with its capacity, from which callers compute offsets.

// skimElements yields the elements of an array, and nothing for any other value.
func skimElements(valid []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		skim(valid, '[', func(_ string, element []byte) bool { return yield(element) })
	}
}

// skimField returns the value of an object's field, or nil. Of duplicates the last counts, as it does for engines.
func skimField(valid []byte, name string) (last []byte) {
	skim(valid, '{', func(key string, value []byte) bool {
		if key == name {
			last = value
		}
		return true
	})
	return last
}

// skim yields the items of a value that begins with the given bracket. A key is valid only until valid is changed.
//
//nolint:gosec // gjson reads strings, and a body of 64 MiB must not be copied at each level.
func skim(valid []byte, bracket byte, yield func(key string, value []byte) bool) {
	if len(valid) == 0 || valid[0] != bracket {
		return
	}
	gjson.Parse(unsafe.String(&valid[0], len(valid))).ForEachRaw(func(key, value string) bool {
		start := int(uintptr(unsafe.Pointer(unsafe.StringData(value))) - uintptr(unsafe.Pointer(&valid[0])))
		end := start + len(value)
		return end < len(valid) && yield(key, valid[start:end]) // Without a closing bracket, the value may be cut off.
	})
}

// closingQuote returns the index at which the string ends whose characters begin at start, or len(b).
func closingQuote(b []byte, start int) int {
	for {
		text, _, found := bytes.Cut(b[start:], []byte(`"`))
		backslashes := len(text) - len(bytes.TrimRight(text, `\`))
		if !found || backslashes%2 == 0 {
			return start + len(text)
		}
		start += len(text) + 1
	}
}
