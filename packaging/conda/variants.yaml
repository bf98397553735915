# What rattler-build reads beside the recipe. conda-forge has pins of its own for the same names.
python:
  - "3.14"
  - "3.15"
c_stdlib:
  - if: osx
    then: macosx_deployment_target
    else: sysroot
c_stdlib_version:
  - if: osx
    then: "11.0"
    else: "2.17"
