name: Report from a real GPU
description: gpupool has only run on mocks. Tell us what it does on your hardware, also if all went well.
title: "GPU report: "
body:
  - type: markdown
    attributes:
      value: |
        In a clone, please run `make report`. If a gpupool server is running, run this instead:

        ```sh
        gpupool models unload --all    # frees the GPUs; leave it out on a server in use
        sudo gpupool doctor --run --report gpupool-report.txt    # as root, leave out sudo
        ```

        Both use only GPUs on which nobody computes. The file has no host names, user names, paths or UUIDs.
  - type: input
    id: hardware
    attributes:
      label: GPUs and driver
      placeholder: 2 x RTX 4090, driver 580.82
    validations:
      required: true
  - type: textarea
    id: output
    attributes:
      label: What it printed, if a step failed
      description: Unlike the file, this can have names and paths. Remove what is private.
      render: text
  - type: textarea
    id: report
    attributes:
      label: The report
      description: Attach gpupool-report.txt. Our NVML mock loads it as your machine.
    validations:
      required: true
  - type: textarea
    id: notes
    attributes:
      label: Anything else
      description: The engines and models that you tried, and what you expected to go differently.
