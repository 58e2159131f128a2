"""How a scenario names a file of data."""

import os
from typing import Annotated

from pydantic import AfterValidator, Field

DataPath = Annotated[str, Field(min_length=1), AfterValidator(os.path.expanduser)]
"""Relative to the working directory; `~` is expanded by the first process that reads the scenario."""
