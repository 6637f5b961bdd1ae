package engine

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// TestRealVLLMAcceptsOptions gives every option that gpupool adds to the parser of vLLM's build for GPUs.
func TestRealVLLMAcceptsOptions(t *testing.T) {
	install := os.Getenv("GPUPOOL_TEST_VLLM_PARSER")
	if install == "" {
		t.Skip("make test-vllm runs it")
	}
	serve, err := vLLM().WithFP8(vLLM().ServeCommand(Recipe{Program: install + "/bin/vllm", Path: "m", Name: "m", ChatTemplate: "enable_thinking <think>"}))
	if err != nil {
		t.Fatal(err)
	}
	setup := Setup{Memory: Memory{BudgetMiB: 24640, KVMiB: 4096, TotalMiB: 80000}, LoRA: LoRA{Slots: 4, Rank: 24}}
	verdicts := map[string]string{}
	for _, more := range []string{"--max-model-len 8192", "--tensor-parallel-size 4", "-dp 2"} {
		c, err := vLLM().Prepare(Command{Args: slices.Concat(serve, strings.Fields(more))}, setup)
		c.setup.OffloadMiB = 16384
		offloadVLLM(&c, 1<<20) // The size of this host's /dev/shm must not decide the test.
		if err != nil || (c.OffloadMiB == 0) != (more == "-dp 2") {
			t.Fatalf("%s: got a host cache of %d MiB, %v", more, c.OffloadMiB, err)
		}
		verdicts[strings.ReplaceAll(strings.Join(c.Args[1:], " "), "$PORT", "8000")] = "accepts"
	}
	// These show that the check can fail.
	verdicts["serve m --kv-typo"] = "rejects"
	verdicts[`serve m --kv-transfer-config {"kv_connector":"OffloadingConnector","kv_role":"kv_both","kv_connector_extra_config":{"typo":1}}`] = "rejects"

	var commands [][]string
	for command := range verdicts {
		commands = append(commands, strings.Fields(command))
	}
	input, err := json.Marshal(commands)
	if err != nil {
		t.Fatal(err)
	}
	parser := exec.CommandContext(t.Context(), install+"/bin/python", "testdata/vllm_parse.py")
	parser.Stdin = bytes.NewReader(input)
	parser.Env = append(os.Environ(), "VLLM_TARGET_DEVICE=cpu", "HF_HUB_OFFLINE=1", "VLLM_NO_USAGE_STATS=1", "PYTHONPATH=.")
	out, err := parser.CombinedOutput()
	t.Logf("%s", out)
	for command, verdict := range verdicts {
		if err != nil || !strings.Contains(string(out), verdict+" "+command+"\n") {
			t.Errorf("want that vLLM %s %s (%v)", verdict, command, err)
		}
	}
}
