"""Holds recorded exchanges against the OpenAPI file.

Usage: check_openapi.py FILE [--complete] <EXCHANGES. With --complete the file itself is validated, and the
exchanges must cover every status of every operation.
"""

import json
import re
import sys

import yaml
from jsonschema import Draft202012Validator

with open(sys.argv[1], encoding="utf-8") as file:
    spec = yaml.safe_load(file)
operations = {
    (method.upper(), path): operation
    for path, item in spec["paths"].items()
    for method, operation in item.items()
    if method != "parameters"
}


def resolve(item):
    if "$ref" not in item:
        return item
    _, _, kind, name = item["$ref"].split("/")
    return spec["components"][kind][name]


def check(schema, value):
    # The file lets a response have further fields, for later versions. Today's node must send none.
    schema = {**schema, "unevaluatedProperties": False, "components": spec["components"]}
    Draft202012Validator(schema, format_checker=Draft202012Validator.FORMAT_CHECKER).validate(value)


def operation_of(method, path):
    if path not in spec["paths"]:
        path = re.sub(r"^/v1/transactions/[^/]+", "/v1/transactions/{id}", path)
    return (method, path) if (method, path) in operations else None


seen, served = set(), None
for exchange in json.load(sys.stdin):
    status, headers, body = str(exchange["status"]), exchange["headers"], exchange["body"]
    print(exchange["method"], exchange["path"], status, body[:300])
    route = operation_of(exchange["method"], exchange["path"].split("?")[0])
    if route is None:
        assert status in ("404", "405")
        response = spec["components"]["responses"]["Other"]
        if status == "404":
            served = set(re.findall(r"([A-Z]+) (/[^,]+)", json.loads(body)["detail"]))
    else:
        response = resolve(operations[route]["responses"][status])
        seen.add((route, status))
    kind = headers["content-type"]
    check(response["content"][kind]["schema"], json.loads(body) if kind.endswith("json") else body)
    documented = {name.lower(): resolve(header) for name, header in response.get("headers", {}).items()}
    assert all(name in headers for name, header in documented.items() if header.get("required"))
    assert all(name in documented for name in headers if name.startswith("unanimo-"))
    if status == "200" and exchange["sent"] is not None:
        check(operations[route]["requestBody"]["content"]["application/json"]["schema"], exchange["sent"])

if "--complete" in sys.argv:
    from openapi_spec_validator import OpenAPIV31SpecValidator

    OpenAPIV31SpecValidator(spec).validate()
    assert served == set(operations), f"the node serves {served}"
    wanted = {(route, status) for route in operations for status in operations[route]["responses"]}
    missing = {pair for pair in wanted - seen if pair[1] != "default"}
    assert not missing, f"not exercised: {sorted(missing)}"
