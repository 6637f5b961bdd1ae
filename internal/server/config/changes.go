package config

import (
	"reflect"
	"slices"
)

// NeedsRestart lists the keys in which next differs from c, and which a reload does not apply.
func (c Config) NeedsRestart(next Config) (keys []string) {
	old := map[string]reflect.Value{}
	_ = walk(&c, "", func(path string, _ reflect.StructField, v reflect.Value) error {
		old[path] = v
		return nil
	})
	_ = walk(&next, "", func(path string, f reflect.StructField, v reflect.Value) error {
		isValue := f.Type.Kind() != reflect.Struct
		isLive := slices.Contains([]string{"tenants", "teams", "models"}, path)
		bothEmpty := (v.Kind() == reflect.Slice || v.Kind() == reflect.Map) && v.Len()+old[path].Len() == 0
		if isValue && !isLive && !bothEmpty && !reflect.DeepEqual(old[path].Interface(), v.Interface()) {
			keys = append(keys, path)
		}
		return nil
	})
	return keys
}
