"""Small charts that have deploy/helm as their dependency `etcd`.

Each file in parents/ has the values of one. Under `reads`, it has the templates with which the
parent finds etcd; they are rendered into the ConfigMap `client`.
"""

import re
import shutil
from pathlib import Path

CHART = Path("deploy/helm")
CLIENT = """
apiVersion: v1
kind: ConfigMap
metadata: {name: client}
data:
  {{- range $key, $template := .Values.reads }}
  {{ $key }}: {{ tpl $template $ | quote }}
  {{- end }}
"""


def make_parent(name: str, folder: Path) -> str:
    """The entry of the dependency is the README's, and the result is the chart's path."""
    readme = (CHART / "README.md").read_text()
    [entry] = re.findall(r"^dependencies:\n(?: .*\n)+", readme, re.MULTILINE)
    shutil.copytree(CHART, folder / "charts/raft-node")
    (folder / "Chart.yaml").write_text(f"apiVersion: v2\nname: {name}\nversion: 1.0.0\n{entry}")
    shutil.copy(Path(__file__).with_name("parents") / f"{name}.yaml", folder / "values.yaml")
    (folder / "templates").mkdir()
    (folder / "templates/client.yaml").write_text(CLIENT)
    return str(folder)
