package modelfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

// Limits on what a file may claim. They are far above any real model and keep arithmetic from overflowing.
const (
	maxJSONBytes  = 32 << 20
	maxJSONValues = 1 << 19 // A decoded value takes far more memory than its text.
	maxNameBytes  = 512
	maxTensors    = 1 << 19
	maxShards     = 1 << 12
	maxFileBytes  = 1 << 48
	maxDimension  = 1 << 28 // of a count in a configuration: layers, heads, tokens
)

// missingError reports an absent file. In the Hugging Face cache it means an unfinished download.
type missingError struct{ path, detail string }

func (e missingError) Error() string { return e.path + ": " + e.detail }
func (e missingError) Unwrap() error { return fs.ErrNotExist }

// fileError names the file once, whether or not err does.
func fileError(path string, err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return missingError{path, "no such file or directory; check the path, or finish the download"}
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		err = pathErr.Err
	}
	return fmt.Errorf("%s: %w", path, err)
}

func truncated(want, got int64) error {
	return fmt.Errorf("truncated: expected at least %d bytes, got %d; download it again", want, got)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// parseFile applies parse to a regular file. Every error names the file.
func parseFile[T any](path string, parse func(*io.SectionReader) (T, error)) (result T, err error) {
	defer func() {
		if err != nil {
			err = fileError(path, err)
		}
	}()
	stat, err := os.Stat(path) // before Open, which would block on a named pipe
	if err != nil {
		return result, err
	}
	if !stat.Mode().IsRegular() || stat.Size() > maxFileBytes {
		return result, fmt.Errorf("expected a regular file, got %s with %d bytes", stat.Mode(), stat.Size())
	}
	file, err := os.Open(path)
	if err != nil {
		return result, err
	}
	defer file.Close()
	if hasPrefix(file, "version https://git-lfs") {
		return result, errors.New("expected the file's content, got a git-lfs pointer; run `git lfs pull`")
	}
	return parse(io.NewSectionReader(file, 0, stat.Size()))
}

func hasPrefix(r io.ReaderAt, prefix string) bool {
	start := make([]byte, len(prefix))
	n, _ := r.ReadAt(start, 0) // a short read does not match
	return string(start[:n]) == prefix
}

func readSmallFile(path string) ([]byte, error) {
	return parseFile(path, func(r *io.SectionReader) ([]byte, error) {
		if r.Size() > maxJSONBytes {
			return nil, fmt.Errorf("expected at most %d MiB, got %d MiB", maxJSONBytes>>20, toMiB(r.Size()))
		}
		return io.ReadAll(r)
	})
}

// object is a JSON object. Its getters return zero for a value that is absent or of another type.
type object map[string]any

func readObject(path string) (object, error) {
	data, err := readSmallFile(path)
	if err != nil {
		return nil, err
	}
	// An object takes as much memory as four other values. Commas within strings count too.
	if n := bytes.Count(data, []byte(",")) + bytes.Count(data, []byte("[")) + 4*bytes.Count(data, []byte("{")); n > maxJSONValues {
		return nil, fmt.Errorf("%s: expected at most %d values, got about %d; no model needs that many, so fix it or download it again",
			path, maxJSONValues, n)
	}
	var o object
	if json.Unmarshal(data, &o) == nil {
		return o, nil
	}
	// Python writes these for floats, and Mamba's config.json has one.
	for _, word := range []string{"-Infinity", "Infinity", "NaN"} {
		data = bytes.ReplaceAll(data, []byte(" "+word), []byte(` "`+word+`"`))
	}
	if err := json.Unmarshal(data, &o); err != nil {
		return nil, fmt.Errorf("%s: expected a JSON object, got bad JSON (%w); fix it or download it again", path, err)
	}
	return o, nil
}

// readOptionalObject returns nil for a file that does not exist.
func readOptionalObject(path string) (object, error) {
	if !exists(path) {
		return nil, nil
	}
	return readObject(path)
}

// firstPositiveInt returns the value of the first key that holds a plausible positive number, or 0.
func (o object) firstPositiveInt(keys ...string) int64 {
	for _, key := range keys {
		if n, _ := o[key].(float64); n >= 1 && n <= maxDimension {
			return int64(n)
		}
	}
	return 0
}

func (o object) text(key string) string {
	s, _ := o[key].(string)
	return s
}

func (o object) list(key string) []any {
	l, _ := o[key].([]any)
	return l
}

// child returns the first of the keys that holds an object.
func (o object) child(keys ...string) object {
	for _, key := range keys {
		if child, ok := o[key].(map[string]any); ok {
			return child
		}
	}
	return nil
}

// product multiplies factors. It returns false if one is negative or the result exceeds maxFileBytes.
func product(factors ...int64) (int64, bool) {
	result := int64(1)
	for _, f := range factors {
		if f < 0 || f > 0 && result > maxFileBytes/f {
			return 0, false
		}
		result *= f
	}
	return result, true
}
