// Package unittest has the two assertions that the table tests of the Kubernetes and model packages share. Only tests
// import it.
package unittest

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

// Equal fails a test unless two values are deeply equal.
func Equal[T any](t testing.TB, name string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %+v, want %+v", name, got, want)
	}
}

// Contains fails a test unless fmt.Sprint(got) contains want. If want is empty, got must be nil or print as an empty
// string.
func Contains(t testing.TB, name string, got any, want string) {
	t.Helper()
	text := ""
	if got != nil {
		text = fmt.Sprint(got)
	}
	if !strings.Contains(text, want) || want == "" && text != "" {
		t.Errorf("%s: got %q, want %q", name, text, want)
	}
}
