import pytest

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.yaml import sections
from psgdsim.scenario.yaml.reader import parse


@pytest.mark.parametrize(
    "text",
    [
        "a: 1\nb:\n  c: 1e-3\nd:\n- x: no\n  y: []\n",
        'a: "x\nb: y"\n',
        "a: &one 1\nb: *one\n",
        "a: &one 2\nb: *one\n",
        "# a comment\na: 1\n\nb: 2",
        "null: 1\n",
    ],
)
def test_sections_are_read_as_the_whole_text_is(text):
    assert sections.parse_sections(text, "") == parse(text, "").data


@pytest.mark.parametrize(
    ("text", "place"), [("a: 1\na: 1\n", "file:2:1"), ("a: 1\nb: ]\n", "file:2:4"), ("", "file:1:1")]
)
def test_an_error_has_its_place_in_the_whole_text(text, place):
    sections.parse_sections("a: 1\n", "file")
    with pytest.raises(ScenarioError, match=place):
        sections.parse_sections(text, "file")


def test_only_new_sections_are_parsed(monkeypatch):
    sections.parse_sections("name: first\nmodel:\n  kind: mlp\n", "")
    texts = []
    monkeypatch.setattr(sections, "parse", lambda text, source: texts.append(text) or parse(text, source))
    assert sections.parse_sections("name: next\nmodel:\n  kind: mlp\n", "")["model"] == {"kind": "mlp"}
    assert texts == ["name: next\n"]
