package task

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/input"
)

// readFile applies the job file of --file. A key that names a flag goes through that flag, so the
// file takes whatever the flags take. Any other key is a field of the API's TaskSpec. The command
// line wins over the file.
func (s *specFlags) readFile(c *cobra.Command, stdin io.Reader) error {
	root, err := parseJobFile(s.file, stdin)
	if err != nil || root.Null {
		return err
	}
	specFields := *root // collects the entries that are decoded into the TaskSpec directly
	specFields.Entries = nil
	flags, seen := c.LocalNonPersistentFlags(), map[string]bool{}
	for _, e := range root.Entries {
		key := input.NormalizeKey(e.Key.Text)
		f := flagOfKey(flags, key)
		// These keys name flags, but also have a structured form that only the TaskSpec takes.
		structured := e.Value.Kind == input.Mapping && (key == "env" || key == "labels") ||
			e.Value.Kind == input.List && key == "on_end"
		if f == nil || structured {
			specFields.Entries = append(specFields.Entries, e)
			continue
		}
		if seen[f.Name] {
			return e.Key.Errorf("%s is given twice: remove one", key)
		}
		seen[f.Name] = true
		isHomeDir := key == "dir" && e.Value.Text == "~" // YAML reads a bare ~ as null.
		if e.Value.Null && !isHomeDir {
			continue
		}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			err = s.setList(f, list, key, e.Value)
		} else {
			err = s.setScalar(f, key, e.Value)
		}
		if err != nil {
			return err
		}
	}
	return specFields.Decode(&s.spec)
}

func parseJobFile(path string, stdin io.Reader) (*input.Node, error) {
	var b []byte
	var err error
	if path == "-" {
		path = "standard input"
		b, err = input.ReadAll(path, stdin, input.MaxFileBytes)
	} else {
		b, err = input.ReadFile(path)
	}
	if err != nil {
		return nil, cmdenv.Usagef("cannot read the job file: %w", err)
	}
	return input.ParseYAML(path, b)
}

// flagOfKey returns the flag that a key of a job file names, or nil. A repeatable flag may be named
// in the plural.
func flagOfKey(flags *pflag.FlagSet, key string) *pflag.Flag {
	name := strings.ReplaceAll(key, "_", "-")
	if name == "file" || name == "help" {
		return nil
	}
	if f := flags.Lookup(strings.TrimSuffix(name, "s")); f != nil && f.Value.Type() == "stringArray" {
		return f
	}
	return flags.Lookup(name)
}

// setScalar checks the type of a job file's value, and sets the flag to it unless the command line has set the flag.
func (s *specFlags) setScalar(f *pflag.Flag, key string, value *input.Node) error {
	text := value.Text
	var err error
	switch f.Value.Type() { // pflag alone would read 010 as octal, and has poor messages
	case "int":
		text, err = decodeAsText[int](key, value)
	case "bool":
		text, err = decodeAsText[bool](key, value)
	case "float64":
		text, err = decodeAsText[float64](key, value)
	default:
		err = value.DecodeKey(key, &text)
	}
	if err != nil || f.Changed {
		return err
	}
	if err := f.Value.Set(text); err != nil {
		return value.Errorf("%s: %s", key, err)
	}
	s.fromFile = append(s.fromFile, value)
	return nil
}

// withFilePosition adds the position in the job file to an error that quotes one of its values.
func (s *specFlags) withFilePosition(err error) error {
	for _, value := range s.fromFile {
		if value.Text != "" && strings.Contains(err.Error(), strconv.Quote(value.Text)) {
			return value.Errorf("%s", err)
		}
	}
	return err
}

func decodeAsText[T any](key string, value *input.Node) (string, error) {
	var v T
	err := value.DecodeKey(key, &v)
	return fmt.Sprint(v), err
}

// setList applies a job file's values to a list flag. For a repeatable flag they go before the command line's values.
// For a comma-separated flag, such as --after, the command line's values replace them.
func (s *specFlags) setList(f *pflag.Flag, list pflag.SliceValue, key string, value *input.Node) error {
	items := value.Items
	if value.Kind != input.List {
		items = []*input.Node{value}
	}
	commaSeparated := f.Value.Type() == "stringSlice"
	var texts []string
	for _, item := range items {
		if f.Name == "volume" && item.Kind == input.Mapping {
			var v apitype.Volume
			if err := item.DecodeKey(key, &v); err != nil {
				return err
			}
			s.spec.Volumes = append(s.spec.Volumes, v)
			continue
		}
		if item.Kind != input.Scalar {
			return item.Errorf("%s: expected a list of values as --%s takes them, such as [a, b]", key, f.Name)
		}
		if commaSeparated && value.Kind == input.Scalar {
			texts = strings.FieldsFunc(item.Text, func(c rune) bool { return c == ',' || c == ' ' })
		} else {
			texts = append(texts, item.Text)
		}
	}
	if commaSeparated && f.Changed {
		return nil
	}
	return list.Replace(slices.Concat(texts, list.GetSlice()))
}
