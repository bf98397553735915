"""A doubt that would give a wrong model is refused with the key that settles it. Healthy runs print no doubts."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sample_files import read_all

from goco_mpi import InputError, LinearRegression, load_model
from goco_mpi.cli.main import main
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files import text_files
from goco_mpi.data.first_look import look_at
from goco_mpi.data.readers import open_source
from goco_mpi.data.tables import csv_files

pytestmark = pytest.mark.variants("all")

ROWS = np.arange(400)
AMOUNTS = 300 + 3 * (ROWS // 2 * 2)  # only the last rows have thousands
LARGE = 1000 + 37 * ROWS
EARLIER = {"reader_options": (ReaderOption.FEWER_FORMS,)}


@pytest.fixture(autouse=True)
def small_blocks(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1 << 10)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 1 << 9)


def write(sep=",", **columns):
    pd.DataFrame({"x": ROWS % 7, "y": ROWS % 3} | columns).to_csv("t.csv", sep=sep, index=False)


def read(**keys):
    with open_source(DataConfig(source="t.csv", target="y", **keys), 0) as source:
        return read_all(source)[0][:, 0], source.words


def written(form, numbers, mark):
    return [form.format(f"{number:,}".replace(",", mark)) for number in numbers]


@pytest.mark.parametrize(
    ("form", "numbers", "mark", "sep", "other"),
    [
        ("{} €", AMOUNTS, ".", ",", "1"),
        ("{} €", AMOUNTS, ".", ",", "0.5"),
        ("{} €", LARGE, ".", ",", "1"),
        ("${}", AMOUNTS, ".", ",", "1"),
        ("{}", LARGE, ".", ";", "1"),
        ("${}", LARGE, ",", ";", "0,5"),
        ("{} €", LARGE, ",", ",", "1"),
    ],
)
def test_thousands_are_not_taken_for_decimals(form, numbers, mark, sep, other):
    write(sep, x=written(form, numbers, mark), other=other)
    with pytest.raises(
        InputError, match=r"column 'x' .* may be the decimal mark or separate thousands\. Set data\.dec"
    ):
        read()
    found, _ = read(decimal="," if mark == "." else ".", ignore=("other",))
    np.testing.assert_array_equal(found, numbers)


@pytest.mark.parametrize(
    ("form", "numbers", "mark", "sep", "other", "factor"),
    [
        ("${}", LARGE, ",", ",", "1", 1),
        ("£{}", AMOUNTS, ",", ",", "1", 1),
        ("{}", LARGE, ",", ",", "0.5", 1),
        ("{}", LARGE, ".", ";", "0,5", 1),
        ("${}", LARGE, ".", ",", "1", 1000),
        ("{} €", LARGE, ",", ";", "0,5", 1000),
        ("{}", LARGE, ".", ",", "1", 1000),
        ("{}", LARGE, ".", ";", [*["1"] * 399, "0.5"], 1000),
    ],
)
def test_usual_numbers_are_read_without_a_notice(capsys, form, numbers, mark, sep, other, factor):
    write(sep, x=written(form, numbers, mark), other=other)
    np.testing.assert_array_equal(read()[0], numbers / factor)
    assert not capsys.readouterr().err


def test_an_earlier_run_keeps_its_decimals():
    write(";", x=written("{}", LARGE, "."))
    np.testing.assert_array_equal(read(**EARLIER)[0], LARGE / 1000)


@pytest.mark.parametrize("third", ["?", "Yes", "yes."])
def test_a_doubtful_class_needs_a_key(third):
    write(y=np.array(["no", "yes", third])[ROWS % 3])
    with pytest.raises(InputError, match=r"the target 'y' has the label.* name the column in data\.categories"):
        look_at(DataConfig(source="t.csv", target="y"))
    for keys in {"categories": ("y",)}, EARLIER:
        assert set(read(**keys)[1]) == {"no", "yes", third}
    assert look_at(DataConfig(source="t.csv", target="y", missing=(third,))).labels == ("no", "yes")


@pytest.mark.parametrize("mark", ["", "NA"])
def test_a_target_without_values_gets_no_advice_to_skip_rows(mark):
    write(y=mark)
    with pytest.raises(InputError, match=r"'y' is missing in all rows.* Choose another data\.target") as caught:
        look_at(DataConfig(source="t.csv", target="y"))
    assert "skip_unlabelled" not in str(caught.value)


def test_a_no_break_space_makes_no_other_category(capsys):
    towns = np.array(["New York", "New\xa0York", "New\u202fYork", "Ulm"])
    write(x=towns[ROWS % 4], y=np.where(ROWS % 4 == 3, 1.5, 7.5))
    model, new = LinearRegression().fit("t.csv", "y"), pd.DataFrame({"x": towns})
    assert model.encoding_.feature_names() == ["x=New York", "x=Ulm"]
    assert not capsys.readouterr().err
    for one in model, model.to_sklearn():
        np.testing.assert_allclose(one.predict(new), [7.5, 7.5, 7.5, 1.5], atol=1e-4)
    with open_source(DataConfig(source="t.csv", target="y", **EARLIER), 0) as earlier:
        assert earlier.categories == (tuple(towns),)


def run(capsys, *keys):
    Path("e.toml").write_text('data = { source = "t.csv", target = "y" }')
    assert main(["run", "e.toml", "--out=out", "--force", *(f"--set={key}" for key in keys)]) == 0
    return "".join(capsys.readouterr())


def test_only_a_run_without_a_penalty_warns_of_pure_categories(capsys):
    write(x=np.array(["a", "b", "c", "d"])[ROWS % 4], y=np.array(["no", "yes"])[ROWS % 2])
    assert "lack a class" not in run(capsys, "model.l2=1e-6")
    assert load_model("out").predict(pd.DataFrame({"x": ["a", "b"]})).tolist() == ["no", "yes"]
    assert "lack a class" in run(capsys, "model.l2=0")


def test_a_given_limit_of_categories_shows_only_in_the_report(capsys):
    write(x=[f"shop{row % 50}" for row in ROWS], y=ROWS / 7)
    assert "share a coefficient" not in run(capsys, "data.max_categories=16", "model.l2=0.1")
    assert main(["report", "out"]) == 0
    assert "x (hashed into 16 features)" in " ".join(capsys.readouterr().out.split())
