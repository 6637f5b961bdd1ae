package cudahelper

import (
	"strings"
	"testing"
	"testing/fstest"
)

// Processes on fractional GPUs are rejected.
func TestWholeGPUs(t *testing.T) {
	for environ, want := range map[string]string{
		"A=b\x00CUDA_VISIBLE_DEVICES=GPU-1,GPU-2\x00": "GPU-1 GPU-2",
		"A=b\x00": "",
		"CUDA_VISIBLE_DEVICES=0\x00GPUPOOL_GPU_UUIDS=GPU-1\x00":                        "GPU-1",
		"GPUPOOL_GPU_UUIDS=MIG-bb\x00CUDA_VISIBLE_DEVICES=0\x00":                       "MIG instance MIG-bb",
		"CUDA_VISIBLE_DEVICES=MIG-aa\x00":                                              "MIG instance MIG-aa",
		"CUDA_VISIBLE_DEVICES=GPU-1\x00CUDA_MPS_PIPE_DIRECTORY=/run/gpupool/mps/1\x00": "through MPS",
	} {
		devices, err := wholeGPUs(fstest.MapFS{"proc/7/environ": {Data: []byte(environ)}}, 7)
		got := strings.Join(devices, " ")
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%q: got %q, want %q", environ, got, want)
		}
	}
}

func TestParse(t *testing.T) {
	const a, b = "GPU-00112233-4455-6677-8899-aabbccddeeff", "GPU-ffeeddcc-bbaa-9988-7766-554433221100"
	for args, want := range map[string]string{
		"--probe":                            "",
		"--get-state --pid 7":                "",
		"--action lock --pid 7 --timeout 50": "",
		"--action restore --pid 7 --device-map " + a + "=" + b + "," + b + "=" + a: "",
		"":                               "expected one of",
		"--probe --get-state":            "expected one of",
		"--get-state":                    "expected --pid",
		"--action toggle":                "expected one of",
		"--action lock":                  "expected --pid",
		"--action lock --pid -1":         "expected --pid",
		"--action lock --pid x":          "invalid value",
		"--action lock --pid 7 and more": "unexpected argument",
		"--action restore --pid 7 --device-map " + a:                      "expected OLD=NEW",
		"--action restore --pid 7 --device-map GPU-0=GPU-1":               "expected a GPU's UUID",
		"--action restore --pid 7 --device-map " + a + "=" + b[:len(b)-2]: "expected a GPU's UUID",
		"--action restore --pid 7 --device-map " + a + "=" + b + "00":     "expected a GPU's UUID",
	} {
		c, err := parse(strings.Fields(args))
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: got %v, want %q", args, err, want)
		}
		if len(c.pairs) == 2 && (c.pairs[0].from.String() != a || c.pairs[1].from.String() != b) {
			t.Errorf("of %q: got %v", args, c.pairs)
		}
	}
}
