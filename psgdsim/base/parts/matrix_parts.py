"""Parts whose function returns a matrix with a row per worker, such as codes and block assignments."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar

from psgdsim.base.errors import format_error, format_value
from psgdsim.base.lazy import np
from psgdsim.base.user_code.purity import find_impurity
from psgdsim.base.user_code.sources import is_built_in


@dataclass(frozen=True, eq=False)
class MatrixPart:
    """A registered function, with the parameters from the scenario.

    Attributes:
        key: the strategy's parameter that names the part; error messages begin with this key.
        randomness_advice: the advice for a function that returns another matrix at each call.
    """

    key: ClassVar[str]
    randomness_advice: ClassVar[str]

    name: str
    function: Callable[..., Any]
    parameters: dict[str, Any]

    def has_argument(self, argument: str) -> bool:
        """Whether the function has an argument of this name."""
        return argument in inspect.signature(self.function).parameters

    def call(self, **supplied: Any) -> Any:
        """Call the function with `parameters`, and with the supplied arguments that the signature accepts.

        Raises:
            ValueError: the function fails, or its result differs between calls.
        """
        arguments = {name: value for name, value in supplied.items() if self.has_argument(name)}
        if is_built_in(self.function):
            return self.function(**self.parameters, **arguments)

        def call() -> Any:
            return self.function(**copy.deepcopy(self.parameters | arguments))  # each call gets a fresh generator

        if find_impurity(self.function, call) is not None:  # each process of a real run calls the function itself
            raise self.error(f"two calls gave different matrices, so workers would disagree; {self.randomness_advice}")
        try:
            return call()
        except Exception as error:
            raise self.error(format_error(error)) from error

    def matrix(self, **supplied: Any) -> np.ndarray:
        """Return the function's result in float64, with the axes `(worker, block, ...)`.

        Raises:
            ValueError: the result is no such matrix.
        """
        matrix = self._as_array(self.call(**supplied))
        world_size = supplied["world_size"]
        if matrix.ndim < 2 or len(matrix) != world_size or not matrix.size:
            expected = f"a row for each of the {world_size} workers, and a column for each block"
            raise self.error(f"expected {expected}; got shape {matrix.shape}")
        return matrix

    def error(self, message: str) -> ValueError:
        """Return an error that names the part."""
        return ValueError(f"{self.key}: {self.name}: {message}")

    def _as_array(self, result: Any) -> np.ndarray:
        if hasattr(result, "toarray"):  # scipy's sparse matrices
            result = result.toarray()
        if hasattr(result, "detach"):  # PyTorch's tensors
            result = result.detach().cpu()
        try:
            matrix = np.asarray(result)
        except (ValueError, RuntimeError):
            raise self.error(
                f"expected a single matrix with rows of equal length; got {format_value(result)}"
            ) from None
        if matrix.dtype.kind not in "biuf":
            got = "complex ones" if matrix.dtype.kind == "c" else format_value(result)
            raise self.error(f"expected a matrix of real numbers; got {got}")
        if not np.isfinite(matrix).all():
            raise self.error("expected finite numbers; got NaN or infinity")
        return matrix.astype(np.float64)


def matrix_spec(value: Any) -> dict[str, Any] | None:
    """Return the spec of the part `matrix` for a matrix that is written in place of a spec; None for other values."""
    rows = value.tolist() if hasattr(value, "tolist") else value
    return {"kind": "matrix", "rows": list(rows)} if isinstance(rows, list | tuple) else None
