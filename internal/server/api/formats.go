package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// stringFormat is a regular expression with its description for error messages.
type stringFormat struct{ pattern, description string }

// stringFormats returns the formats that fields select with the struct tag "format". The OpenAPI document includes the
// patterns, so that clients can validate requests.
func stringFormats() map[string]stringFormat {
	const (
		states     = `active|queued|starting|running|yielding|parked|succeeded|failed|cancelled|expired`
		goDuration = `([0-9]{1,5}(\.[0-9]{1,3})?(ms|s|m|h)){1,4}`
		duration   = `([0-9]{1,3}d(` + goDuration + `)?|` + goDuration + `)`
		// People also write "1.5 hours" and Slurm's 4:00:00. A time limit may be Slurm's 90 or 1-12 too.
		unitName = `([smhdw]|secs?|seconds?|mins?|minutes?|hrs?|hours?|days?|weeks?)`
		written  = `(` + duration + `|([0-9]{1,3}(\.[0-9]{1,3})? ?` + unitName + ` ?){1,2}|([0-9]{1,3}-)?[0-9]{1,4}:[0-5][0-9]:[0-5][0-9])`
		limit    = `(` + written + `|[0-9]{1,6}|[0-9]{1,3}-[0-9]{1,2}(:[0-5][0-9])?)`
		noLimit  = `none|never|unlimited|UNLIMITED|infinite|INFINITE`
		size     = `[0-9]{1,6}(\.[0-9]{1,3})? ?([KMGT]i?B?|B)`
		// A fraction is below 1: a decimal such as 0.25, or N/D. A pattern cannot compare numbers, so it lists ranges
		// in which N < D.
		fraction   = `0?\.[0-9]{0,5}[1-9]0{0,3}|1/[2-9]|2/[3-9]|3/[4-9]|4/[5-9]|5/[6-9]|6/[7-9]|7/[89]|8/9|[1-9]/[1-9][0-9]{1,2}|1[0-5]/1[6-9]|1[0-9]/[2-9][0-9]|[1-9][0-9]/[1-9][0-9]{2}`
		gpuCount   = `[1-9]|[1-5][0-9]|6[0-4]`
		indexRange = `[0-9]{1,6}(-[0-9]{1,6})?(:[1-9][0-9]{0,5})?`
		gpuModel   = `[A-Za-z0-9][A-Za-z0-9._+-]*`
		clock      = `([01][0-9]|2[0-3]):[0-5][0-9]`
		// A day is YYYY-MM-DD from 1970 to 2199, with the right length for each month. leapDay adds 29 February.
		day       = `(19[7-9][0-9]|20[0-9]{2}|21[0-9]{2})-((0[13578]|1[02])-(0[1-9]|[12][0-9]|3[01])|(0[469]|11)-(0[1-9]|[12][0-9]|30)|02-(0[1-9]|1[0-9]|2[0-8]))`
		leapDay   = `(19(7[26]|8[048]|9[26])|2[01]([02468][48]|[2468]0|[13579][26])|2000)-02-29`
		timestamp = `(` + day + `|` + leapDay + `)T` + clock + `:[0-5][0-9](\.[0-9]{1,9})?(Z|[+-]` + clock + `)`
	)
	return map[string]stringFormat{
		"span":              {`^(0|` + duration + `)?$`, "a duration such as 30s, 1h30m or 2d"},
		"span-or-none":      {`^(0|` + duration + `|none)?$`, "a duration such as 30s, 1h30m or 2d, or none"},
		"written-span":      {`^(0|` + written + `)?$`, "a duration such as 30s, 1h30m or 2d"},
		"time-limit":        {`^(` + limit + `|` + noLimit + `)?$`, work.TimeLimitForms},
		"time-limit-change": {`^(\+?` + limit + `|` + noLimit + `)?$`, "+2h to add time; " + work.TimeLimitForms},
		"span-or-never":     {`^(([1-9][0-9]{0,4}|[0-9]{1,5}\.[0-9]{1,3})(s|m|h)([0-9]{1,2}m)?([0-9]{1,2}s)?|never)?$`, "a duration such as 12h or 2160h, or never"},
		"lease-span":        {`^([1-9][0-9]{0,4}(s|m|h))?$`, "a duration of 1s or more, such as 30s, 10m or 1h"},
		"size":              {`^(0|` + size + `)?$`, "a number and a unit, such as 512MiB, 20GiB or 80GB"},
		// The alternatives are 0, a count (2 or 2x), a range (2..4), a fraction, a MIG profile and a memory size. GPU
		// models may follow a colon, separated by "|".
		"gpus":          {`^((0|((` + gpuCount + `)(x|\.\.(` + gpuCount + `))?|` + fraction + `|[1-7]g\.[0-9]{1,3}gb([+-][a-z0-9.+-]+)?|([1-9][0-9]{0,5}(\.[0-9]{1,3})?|0\.[0-9]{0,2}[1-9]) ?[KMGT]i?B?))(:` + gpuModel + `(\|` + gpuModel + `)*)?)?$`, "a count (2), a fraction (0.3, 1/7), a profile (3g.40gb) or a memory size (20GiB), optionally with a model (2:H100-80GB)"},
		"share":         {`^(` + gpuCount + `|` + fraction + `)?$`, "a number of GPUs (2) or a fraction of one (0.5, 1/7)"},
		"share-or-auto": {`^(` + gpuCount + `|` + fraction + `|auto)$`, "a number of GPUs (2), a fraction of one (0.5, 1/7), or auto"},
		"array":         {`^(` + indexRange + `(,` + indexRange + `)*(%[1-9][0-9]{0,5})?)?$`, "FIRST-LAST, such as 0-99, 0-98:2 for every second, 0-99%10 for ten at once, or a list such as 1,3,8-10"},
		"time":          {`^(` + timestamp + `)?$`, "a time in RFC 3339, such as 2026-12-03T08:00:00Z"},
		"instant":       {`^` + timestamp + `$`, "a time in RFC 3339, such as 2026-12-03T08:00:00Z"}, // for a time.Time, which is never empty
		"time-or-ago":   {`^(` + timestamp + `|` + duration + `)?$`, "a time in RFC 3339, such as 2026-12-03T08:00:00Z, or how long ago, such as 24h"},
		"day":           {`^(` + day + `|` + leapDay + `)?$`, "a day such as 2026-11-30"},
		"states":        {`^(` + states + `)(,(` + states + `))*$`, "active, or comma-separated task states"},
		"cursor":        {`^[0-9]{0,18}$`, "the cursor next from the previous page"},
		"variable":      {`^[^=\x00]+=[^\x00]*$`, "KEY=VALUE"},
		"no-zero":       {`^[^\x00]*$`, "a string without a zero byte"},
		"image":         {`^([^\x00-\x20\x7f-][^\x00-\x20\x7f]*)?$`, "an image such as docker.io/library/python:3.12"},
		"file-pattern": {`^([^%\x00]|%[0-9]{0,2}[jAatxuN%])*$`, "a file name, with placeholders such as %j (task), %A (array), " +
			"%a (index), %t (member), %x (name), %u (user), %N (host) or %%"},
		"webhook": {`^(https?://[^\x00-\x20\x7f]+)?$`, "a URL such as https://hooks.example.org/gpupool"},
		"path":    {`^(/[^/:\x00]+)*$`, "an absolute path without colons"},
	}
}

// maxExactInteger is the limit up to which a float64, and so every JSON parser, represents all integers.
const maxExactInteger = 1 << 53

// completeSchemas expands string formats to patterns, bounds integers, and makes optional fields nullable, because
// some clients send null for them.
//
// It also fills in the enum of inference engines, because package apitype cannot import their list.
func completeSchemas(doc *huma.OpenAPI) {
	engineSchema := doc.Components.Schemas.Map()["ModelSpec"].Properties["engine"]
	engineSchema.Enum = nil
	for _, name := range engine.Names() {
		engineSchema.Enum = append(engineSchema.Enum, name)
	}
	formats := stringFormats()
	seen := map[*huma.Schema]bool{}
	var visit func(s *huma.Schema)
	visit = func(s *huma.Schema) {
		if s != nil && s.Ref != "" {
			s = doc.Components.Schemas.SchemaFromRef(s.Ref)
		}
		if s == nil || seen[s] {
			return
		}
		seen[s] = true
		if format, ok := formats[s.Format]; ok && s.Type == huma.TypeString {
			s.Format = ""
			s.Pattern = format.pattern
			s.PatternDescription = format.description
		}
		if s.ContentEncoding == "base64" {
			s.Pattern = `^([A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}([A-Za-z0-9+/]{2}|[A-Za-z0-9+/]=|==)$`
			s.PatternDescription = "base64"
		}
		if s.Type == huma.TypeInteger && s.Maximum == nil {
			maximum := float64(maxExactInteger)
			if s.Format == "int32" {
				maximum = math.MaxInt32
			}
			s.Maximum = &maximum
		}
		visit(s.Items)
		for _, p := range s.Properties {
			visit(p)
		}
		s.PrecomputeMessages()
		for name, p := range s.Properties {
			if p.Ref != "" || slices.Contains(s.Required, name) {
				continue
			}
			p.Nullable = true
			if len(p.Enum) > 0 {
				p.Enum = append(p.Enum, nil)
			}
		}
	}
	for _, path := range doc.Paths {
		for _, o := range []*huma.Operation{path.Get, path.Put, path.Post, path.Delete} {
			if o == nil {
				continue
			}
			for _, p := range o.Parameters {
				visit(p.Schema)
			}
			if o.RequestBody != nil {
				for _, m := range o.RequestBody.Content {
					visit(m.Schema)
				}
			}
		}
	}
}

// readJSON decodes a request body. It accepts integers written as 3.0 or 3e2, and its errors name JSON types
// instead of Go types.
func readJSON(body []byte, v any) error {
	err := json.Unmarshal(body, v)
	typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return err
	}
	if strings.HasPrefix(typeErr.Value, "number") {
		if plain, changed := normalizeIntegers(body); changed {
			return readJSON(plain, v)
		}
	}
	return fmt.Errorf("%s: expected %s, got %s", typeErr.Field, describeJSONType(typeErr.Type), typeErr.Value)
}

func describeJSONType(t reflect.Type) string {
	switch t.Kind() {
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice, reflect.Array:
		return "a list"
	case reflect.Float32, reflect.Float64:
		return "a number"
	case reflect.Int, reflect.Int32, reflect.Int64, reflect.Uint32, reflect.Uint64:
		return "a whole number in range"
	}
	return "an object"
}

// normalizeIntegers rewrites the integers in a JSON document without a decimal point or exponent.
func normalizeIntegers(body []byte) (out []byte, changed bool) {
	var doc any
	d := json.NewDecoder(bytes.NewReader(body))
	d.UseNumber()
	if d.Decode(&doc) != nil {
		return nil, false
	}
	var normalize func(x any) any
	normalize = func(x any) any {
		switch x := x.(type) {
		case map[string]any:
			for k, y := range x {
				x[k] = normalize(y)
			}
		case []any:
			for i, y := range x {
				x[i] = normalize(y)
			}
		case json.Number:
			f, err := x.Float64()
			if text := strconv.FormatFloat(f, 'f', -1, 64); err == nil &&
				f == math.Trunc(f) &&
				math.Abs(f) <= maxExactInteger &&
				text != x.String() {
				changed = true
				return json.Number(text)
			}
		}
		return x
	}
	out, err := json.Marshal(normalize(doc))
	return out, changed && err == nil
}
